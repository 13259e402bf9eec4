// Draining the node whose socket the console uses.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Action, CommandButton } from "../../ui/action.js";
import { Check } from "../../ui/fields.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Notice } from "../../ui/states.js";

/** @param {{ node: Go.overview.Node, close: () => void }} props */
function DrainQuestion({ node, close }) {
  const [wait, setWait] = useState(false);
  const isDraining = useSwarm().nodes.some((n) => n.key === node.key && n.draining);
  return html`
    <${PlannedQuestion} route="node.plan-drain" input=${{ node: node.key }} repeats
      title="Drain ${node.name}?" label="Drain" command=${form("node", "drain", wait && "--wait")} onClose=${close}
      start=${() => startTask(`Drain ${node.name}`, "node.drain", { node: node.key, on: true, wait })}>
      <${Check} label="Wait until the node is empty" checked=${wait} onChange=${setWait} />
      ${isDraining && html`<${Notice} tone="info"><p>${node.name} is draining now. To end that, close this dialog and press Undrain.</p><//>`}
    <//>
  `;
}

/** @param {{ node: Go.overview.Node, open: import("./parts.js").OpenDialog }} props */
export function Drain({ node, open }) {
  if (node.draining) {
    return html`<${Action} needs="nothing" compact label="Undrain" command=${form("node", "undrain")}
      start=${() => startTask(`Undrain ${node.name}`, "node.drain", { node: node.key, on: false })} />`;
  }
  return html`<${CommandButton} needs="nothing" compact label="Drain…" command=${form("node", "drain")}
    onClick=${() => open((close) => html`<${DrainQuestion} node=${node} close=${close} />`)} />`;
}
