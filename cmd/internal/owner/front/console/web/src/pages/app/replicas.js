// An app's replicas and their copies.
import { useState } from "preact/hooks";
import { bytes, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName } from "../../core/live.js";
import { CommandButton } from "../../ui/action.js";
import { Remedy } from "../../ui/command.js";
import { Badge, Card, NodeLink, Time } from "../../ui/parts.js";
import { Empty, Notice } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { MoveQuestion, moveCommand, TakeoverQuestion, takeoverCommand } from "./moves.js";

/** @param {{ replica: Go.api.Replica }} props */
function State({ replica: r }) {
  if (r.live === "dead") return html`<${Badge} tone="bad">node down<//>`;
  const woken = r.woken_by && `last woken by ${r.woken_by}`;
  if (r.asleep) return html`<${Badge} tone="dim">asleep<//><small>${r.reason || woken}</small>`;
  if (r.ready) return html`<${Badge} tone="good">ready<//><small>${r.reason || woken || html`<${Time} time=${r.ready_at} />`}</small>`;
  const tone = r.phase === "stopped" ? "dim" : r.phase === "failed" || r.phase === "unhealthy" ? "bad" : "warn";
  return html`<${Badge} tone=${tone}>${r.phase}<//>${r.reason !== r.phase && html`<small>${r.reason}</small>`}`;
}

/** @param {{ copies: Go.api.Copy[] }} props */
function Copies({ copies }) {
  if (copies.length === 0) return html`<span class="dim">none</span>`;
  return copies.map(
    (c) => html`
      <p class="unbroken">
        <${NodeLink} node=${c.node} />${" "}
        <span class="toned ${c.state === "in-step" ? "good" : c.state === "lost" ? "bad" : "warn"}">${c.state.replace("-", " ")}</span>
        ${c.behind_bytes > 0 && c.state !== "in-step" && html`<small>${bytes(c.behind_bytes)} behind</small>`}
        ${c.problem && html`<small>${c.problem}</small>`}
      </p>
    `,
  );
}

/** @param {{ replica: Go.api.Replica, status: Go.app.Status }} props */
function Loss({ replica, status }) {
  const since = status.instance.protection?.find((p) => p.slot === replica.slot)?.loss_since;
  const hasData = status.has_volumes || replica.written === "data";
  if (replica.loss === "nothing" || (!hasData && replica.written)) return "nothing";
  if (replica.loss === "last-seconds") return "the last seconds of writes";
  if (replica.loss === "since")
    return html`<span class="toned warn">${since ? html`writes since <${Time} time=${since} />` : "recent writes"}</span>`;
  return hasData ? html`<span class="toned bad">all its data</span>` : "the files on its disk";
}

/** @param {import("./page.js").TabProps} props */
export function ReplicasCard({ app, instance, status }) {
  // The card holds the dialogs, because a row ends when its replica changes the node.
  const [asked, ask] = useState(/** @type {{ Dialog: typeof MoveQuestion, slot: number } | undefined} */ (undefined));
  const waiting = instance.protection?.filter((p) => p.successor && (p.needs_owner || (p.holder_absent && !p.automatic_takeover))) ?? [];
  const moves = instance.moves?.filter((m) => m.state === "pending" || m.state === "failed") ?? [];
  const rows = table({
    label: "Replicas",
    rows: instance.replicas,
    id: (r) => `${r.slot} ${r.node}`,
    columns: [
      { title: "Replica", cell: (r) => html`<strong>${instance.name}/${r.slot}</strong>` },
      { title: "State", cell: (r) => html`<${State} replica=${r} />` },
      { title: "Node", cell: (r) => html`<span class="unbroken"><${NodeLink} node=${r.node} /></span>` },
      { title: "Address", cell: (r) => r.address && html`<code class="unbroken">${r.address}</code>` },
      { title: "Copies", cell: (r) => html`<${Copies} copies=${r.copies} />` },
      { title: "Lost with its node", cell: (r) => html`<${Loss} replica=${r} status=${status} />` },
      {
        title: "Actions",
        kind: "actions",
        cell: ({ slot, live }) =>
          live !== "dead" &&
          html`<${CommandButton} needs="deploy" compact label="Move…" command=${moveCommand(app, slot)} onClick=${() => ask({ Dialog: MoveQuestion, slot })} />`,
      },
    ],
  });
  return html`
    <${Card} title="Replicas" command=${form("inspect", app)}>
      ${waiting.map(
        ({ slot, successor = "" }) => html`
          <${Notice} key=${slot} tone="warn">
            <p>Replica ${slot} waits for you. If its node is really down, ${nodeName(successor)} can take over with its copy.</p>
            <${CommandButton} label="Take over…" tone="primary" command=${takeoverCommand(app, slot)}
              onClick=${() => ask({ Dialog: TakeoverQuestion, slot })} />
          <//>
        `,
      )}
      ${instance.replicas.length > 0 ? rows : html`<${Empty} title="No node runs a replica"><p>“Why it runs there”, below, has the reasons.</p><//>`}
      <ul class="remedies app-remarks">
        ${moves.map((m) => html`<li class="remedy">Replica ${m.slot}: ${m.failure ? `its last move failed: ${m.failure}` : "a move is under way"}</li>`)}
        ${status.remarks.map(({ text, hint }) => html`<${Remedy} text=${text} />${hint && html`<${Remedy} ...${hint} />`}`)}
      </ul>
      ${asked && html`<${asked.Dialog} app=${app} status=${status} slot=${asked.slot} close=${() => ask(undefined)} />`}
    <//>
  `;
}
