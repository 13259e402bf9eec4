// A node that does not answer, and its removal.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { CommandButton } from "../../ui/action.js";
import { Check } from "../../ui/fields.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Notice } from "../../ui/states.js";
import { keyEnd } from "./parts.js";

/** @param {{ node: Go.overview.Node, close: () => void }} props */
function ForgetQuestion({ node, close }) {
  const [dropBases, setDropBases] = useState(false);
  const input = { node: node.key, drop_bases: dropBases };
  const leavePage = () => location.assign(to("nodes"));
  return html`
    <${PlannedQuestion} route="node.plan-forget" input=${input} repeats
      title="Forget ${node.name}?" label="Forget" tone="danger" typeName=${node.name.includes("…") ? keyEnd(node.key) : node.name}
      command=${form("node", "forget", node.key, dropBases && "--drop-bases")}
      start=${() => startTask(`Forget ${node.name}`, "node.forget", input)} onDone=${leavePage} onClose=${close}>
      <${Check} label="Also withdraw the names of bases that it published" checked=${dropBases} onChange=${setDropBases} />
    <//>
  `;
}

/** @param {{ node: Go.overview.Node, details: Go.nodes.Details, access: Go.nodes.Access, open: import("./parts.js").OpenDialog }} props */
export function Silent({ node, details, access, open }) {
  const { owner = "" } = useSwarm().caller;
  const mayForget = !access.open && (access.root || (!access.limited && details.operators.includes(owner)));
  const whyNot = access.open
    ? "An open network cannot exclude a node."
    : "Only the network's founder or this node's operator can forget it sooner.";
  return html`
    <${Notice} tone=${node.live === "dead" ? "bad" : "warn"}>
      <p><strong>${node.name} does not answer.</strong> Check its machine, and start formd there.</p>
      <p>Other nodes take over the replicas of a dead node, except those that need its data. After a week, they stop counting it.</p>
      ${
        mayForget
          ? html`<${CommandButton} needs="nothing" label="Forget…" tone="danger" command=${form("node", "forget", node.key)}
              onClick=${() => open((close) => html`<${ForgetQuestion} node=${node} close=${close} />`)} />`
          : html`<p class="dim">${whyNot}</p>`
      }
    <//>
  `;
}
