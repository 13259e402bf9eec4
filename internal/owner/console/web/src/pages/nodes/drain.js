// Draining the node whose socket the console uses.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Action, CommandButton, Question } from "../../ui/action.js";
import { Check } from "../../ui/fields.js";
import { Notice } from "../../ui/states.js";

/** @param {{ node: Go.overview.Node, close: () => void }} props */
function DrainQuestion({ node, close }) {
  const [wait, setWait] = useState(false);
  const isDraining = useSwarm().nodes.some((n) => n.key === node.key && n.draining);
  return html`
    <${Question} title="Drain ${node.name}?" label="Drain" command=${form("node", "drain", wait && "--wait")} onClose=${close}
      start=${() => startTask(`Drain ${node.name}`, "node.drain", { node: node.key, on: true, wait })}>
      <p>The node moves its replicas to other nodes, one at a time. It accepts no new ones until you undrain it, even after a restart.</p>
      <p class="dim">A replica keeps running here if it fits nowhere else, or has volumes without copies.</p>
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
