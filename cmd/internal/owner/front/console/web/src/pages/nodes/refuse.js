// Refusals of the node whose socket the console uses.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Action, CommandButton } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { Card, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { flag, Key } from "./parts.js";

/** @typedef {{ node: Go.overview.Node, target?: string, what?: string }} Props without a target, the user types one */

/** @param {Props & { close: () => void }} props */
function RefuseQuestion({ node, target: given, what = "an owner or an app", close }) {
  const [typed, setTyped] = useState("");
  const [reason, setReason] = useState("");
  const target = given ?? typed.trim();
  return html`
    <${PlannedQuestion} route="node.plan-refusal" input=${{ node: node.key, target }}
      title="Refuse ${what} on ${node.name}?" label="Refuse" tone="danger" whyNot=${!target && "Enter an owner or an app first"} onClose=${close}
      command=${form("node", "refuse", target || "OWNER", ...flag("reason", reason))}
      start=${() => startTask(`Refuse ${what}`, "node.refuse", { node: node.key, target, reason })}>
      ${!given && html`<${Field} label="Owner or app" value=${typed} onChange=${setTyped} help="An owner's peer ID, or an app's name or ID." />`}
      <${Field} label="Reason" value=${reason} onChange=${setReason} help="Every member can read it." />
    <//>
  `;
}

/** @param {Props & { label: string, open: import("./parts.js").OpenDialog }} props */
export function Refuse({ label, open, ...props }) {
  return html`<${CommandButton} needs="nothing" compact label=${label} command=${form("node", "refuse", props.target ?? "OWNER")}
    onClick=${() => open((close) => html`<${RefuseQuestion} ...${props} close=${close} />`)} />`;
}

/** @param {{ node: Go.overview.Node, open: import("./parts.js").OpenDialog }} props */
export function Refusals({ node, open }) {
  const reading = useRead("node.refusals", { node: node.key }, { live: false });
  const targetOf = (/** @type {Go.api.Refusal} */ r) => r.instance || r.owner;
  const list = (/** @type {Go.api.Refusal[]} */ rows) =>
    table({
      label: "refusals",
      rows,
      id: targetOf,
      columns: [
        { title: "Refused", cell: (r) => html`${r.instance ? r.name : "all apps"}<small>of <${Key} id=${r.owner} /></small>` },
        { title: "Reason", cell: (r) => html`<span class="lines">${r.reason || "–"}</span><small><${Time} time=${r.since} /></small>` },
        {
          title: "Actions",
          kind: "actions",
          cell: (r) => html`<${Action} needs="nothing" compact label="Undo" command=${form("node", "refuse", targetOf(r), "--undo")}
            start=${() => startTask("End the refusal", "node.refuse", { node: node.key, target: targetOf(r), undo: true })} />`,
        },
      ],
    });
  return html`
    <${Card} title="Refusals" command=${form("node", "refuse")} tools=${html`<${Refuse} label="New refusal…" node=${node} open=${open} />`}>
      ${whenRead(reading, "the refusals", (rows) => (rows.length > 0 ? list(rows) : html`<p class="dim">This node refuses no owner and no app.</p>`))}
    <//>
  `;
}
