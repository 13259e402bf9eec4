// The keys that vouch for a node.
import { useState } from "preact/hooks";
import { bytes, count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { CommandButton } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { Card } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { table } from "../../ui/table.js";
import { flag, Key, Steps } from "./parts.js";

/** @param {{ node: Go.overview.Node, close: () => void }} props */
function VouchQuestion({ node, close }) {
  const [typed, setTyped] = useState({ cpus: "", memory: "", region: "", domain: "" });
  /** @type {(name: keyof typeof typed, label: string, placeholder: string) => unknown} */
  const field = (name, label, placeholder) =>
    html`<${Field} label=${label} value=${typed[name]} placeholder=${placeholder}
      onChange=${(/** @type {string} */ value) => setTyped((last) => ({ ...last, [name]: value }))} />`;
  return html`
    <${PlannedQuestion} route="node.plan-vouch" input=${{ node: node.key }}
      title="Vouch for ${node.name}?" label="Vouch" onClose=${close}
      command=${form("node", "vouch", node.key, ...Object.entries(typed).flatMap(([name, value]) => flag(name === "domain" ? "failure-domain" : name, value)))}
      start=${() => startTask(`Vouch for ${node.name}`, "node.vouch", { node: node.key, ...typed })}>
      <div class="fields pairs">
        ${field("cpus", "Most CPUs that count", "such as 8")}${field("memory", "Most memory that counts", "such as 64G")}
        ${field("region", "Region", "such as eu")}${field("domain", "Failure domain", "such as rack1")}
      </div>
      <small>An empty field takes what the node says of itself now.</small>
    <//>
  `;
}

/** @param {{ node: Go.overview.Node, close: () => void }} props */
function WithdrawQuestion({ node, close }) {
  return html`
    <${PlannedQuestion} route="node.plan-withdrawal" input=${{ node: node.key }} repeats
      title="Withdraw your vouch for ${node.name}?" label="Withdraw" tone="danger" onClose=${close}
      command=${form("node", "vouch", node.key, "--undo")}
      start=${() => startTask(`Withdraw the vouch for ${node.name}`, "node.vouch", { node: node.key, undo: true })} />
  `;
}

/** @param {{ node: Go.overview.Node, details: Go.nodes.Details, access: Go.nodes.Access, open: import("./parts.js").OpenDialog }} props */
export function Vouches({ node, details: { own_vouch, vouches }, access, open }) {
  const { keyless } = useSwarm().caller;
  const rows = own_vouch ? [own_vouch, ...vouches] : vouches;
  const list = table({
    label: "vouches",
    rows,
    id: (v) => v.by,
    columns: [
      { title: "By", cell: (v) => html`<${Key} id=${v.by} />` },
      {
        title: "Up to",
        cell: (v) => [v.cpus && count(v.cpus, "CPU"), v.memory_bytes && bytes(v.memory_bytes)].filter(Boolean).join(", ") || "no limit",
      },
      { title: "Region", cell: (v) => html`<span class="lines">${v.region || "–"}</span>` },
      { title: "Domain", cell: (v) => html`<span class="lines">${v.domain || "–"}</span>` },
    ],
  });
  const button = html`<${CommandButton} compact label=${own_vouch ? "Withdraw…" : "Vouch…"} command=${form("node", "vouch", node.key, own_vouch && "--undo")}
    onClick=${() => open((close) => html`<${own_vouch ? WithdrawQuestion : VouchQuestion} node=${node} close=${close} />`)} />`;
  return html`
    <${Card} title="Vouches" command=${form("node", "status", node.name)} tools=${!keyless && !access.limited && button}>
      ${rows.length > 0 ? list : html`<p class="dim">Nobody vouches for this node. A vouch lets it run the apps that are shipped with <code>--on me</code>.</p>`}
      ${keyless && html`<${Steps} steps=${[["To vouch, you need a key:", form("kit", "init")]]} />`}
      ${access.limited && html`<small>A limited key cannot vouch. Start the console with the owner's key.</small>`}
    <//>
  `;
}
