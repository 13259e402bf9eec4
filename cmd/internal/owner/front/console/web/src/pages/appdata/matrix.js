// The table of the parties that can read an app, and the parts that each can read.
import { useState } from "preact/hooks";
import { count } from "../../core/format.js";
import { html } from "../../core/html.js";
import { Badge, NodeLink } from "../../ui/parts.js";
import { ShortID } from "./shared.js";

/** @typedef {Go.readers.Reader} Reader */

/** The first four give away the app's data. */
const parts = [
  ["memory", "Memory", "what the running app has in memory"],
  ["disk", "Disk", "its disk, volumes and checkpoints"],
  ["secrets", "Secrets", "the values of its secrets"],
  ["shell", "Shell", "can run commands in it"],
  ["traffic", "Traffic", "what visitors send and receive"],
  ["logs", "Logs", "its output"],
  ["files", "Files", "its pack: the program and the files that it was built with"],
  ["settings", "Settings", "its sizes, ports and the variables that are no secrets"],
];
const dataParts = 4;

/** @type {[title: string, kinds: string[]][]} */
const groups = [
  ["Keys", ["owner", "key", "delegate", "ssh-key"]],
  ["Nodes and their operators", ["node", "voucher", "any-node"]],
  ["Everybody else", ["backups", "members", "anybody"]],
];

/** @type {Record<string, string>} */
const titles = {
  owner: "The owner",
  key: "Limited key",
  delegate: "Delegate",
  "ssh-key": "SSH key",
  voucher: "Chooses hosts",
  "any-node": "Any node",
  backups: "The place of the backups",
  members: "Members of the network",
  anybody: "Anybody",
};

const firstRows = 12;

/** @param {{ reader: Reader, isOwner: boolean }} props */
function Party({ reader: r, isOwner }) {
  const title = r.kind === "owner" && isOwner ? "You" : (titles[r.kind] ?? r.kind);
  const id = r.kind === "key" && r.name ? html`<span>${r.name}</span>` : (r.name || r.key) && html`<${ShortID} id=${r.name || r.key} />`;
  return html`
    <div class="row">
      ${r.kind === "node" ? html`<strong><${NodeLink} node=${r.key} /></strong>` : html`<strong>${title}</strong>${id}`}
      ${r.reported && html`<${Badge} tone="dim">not proven<//>`}
    </div>
    <small>${r.why}${r.operators?.map((key, n) => html`${n === 0 ? "; operated by " : ", "}<${ShortID} id=${key} />`)}</small>
  `;
}

/** @param {{ reader: Reader, isOwner: boolean }} props */
function Row({ reader, isOwner }) {
  const cells = parts.map(([part, title], n) => {
    const [level, text] = reader.reads.includes(part)
      ? ["now", "reads"]
      : reader.may_get.includes(part)
        ? ["later", "could get"]
        : ["never", "no"];
    return html`<td class="${level} ${n < dataParts ? "data" : ""}" data-title=${title}><span class="mark" role="img" aria-label=${text} title="${title}: ${text}" /></td>`;
  });
  return html`<tr><th scope="row"><${Party} reader=${reader} isOwner=${isOwner} /></th>${cells}</tr>`;
}

/** @param {{ title: string, readers: Reader[], isOwner: boolean }} props */
function Group({ title, readers, isOwner }) {
  const [all, setAll] = useState(false);
  // A long list of nodes must not hide the rows that say that any node can become a host.
  const shown = readers.filter((r, n) => all || n < firstRows || r.kind === "any-node" || r.kind === "voucher");
  const wide = parts.length + 1;
  return html`
    <tbody>
      <tr class="group"><th scope="rowgroup" colspan=${wide}>${title}</th></tr>
      ${shown.map((r) => html`<${Row} reader=${r} isOwner=${isOwner} />`)}
      ${
        shown.length < readers.length &&
        html`<tr class="group"><th colspan=${wide}><button type="button" onClick=${() => setAll(true)}>Show ${count(readers.length - shown.length, "more", "more")}</button></th></tr>`
      }
    </tbody>
  `;
}

/** @param {{ readers: Reader[], isOwner: boolean }} props */
export function ReaderMatrix({ readers, isOwner }) {
  const groupOf = (/** @type {Reader} */ r) => groups.find(([, kinds]) => kinds.includes(r.kind)) ?? groups[groups.length - 1];
  const bodies = [...Map.groupBy(readers, groupOf)].map(
    ([[title], list]) => html`<${Group} key=${title} title=${title} readers=${list} isOwner=${isOwner} />`,
  );
  return html`
    <p class="row marks">
      <span class="now data"><span class="mark" />reads it now, or may have kept it</span>
      <span class="later data"><span class="mark" />could get it, without asking the owner</span>
    </p>
    <table class="matrix" aria-label="who can read what">
      <thead><tr><th scope="col">Party</th>${parts.map(([, title, about]) => html`<th scope="col" title=${about}>${title}</th>`)}</tr></thead>
      ${bodies}
    </table>
  `;
}
