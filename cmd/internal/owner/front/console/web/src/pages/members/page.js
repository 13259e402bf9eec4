// The network's members, the tickets that let others join, and the caller's limited keys.
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { PageHead } from "../../ui/parts.js";
import { Notice, whenRead } from "../../ui/states.js";
import { useAccess, useDialog } from "../nodes/parts.js";
import { Keys } from "./keys.js";
import { Members } from "./members.js";
import { Invite, Tickets } from "./tickets.js";

/** @param {{ access: Go.nodes.Access }} props */
function WhyNotMore({ access }) {
  if (access.open) {
    return html`<${Notice} tone="info"><p>This network is open. Anyone who knows its name is a member, and nobody can be limited or removed.</p><//>`;
  }
  return html`
    <${Notice} tone="info">
      <p><strong>Only the network's founder can admit, limit or remove members, and revoke tickets.</strong></p>
      <p>If you are the founder, run <code>form ui</code> with the kit that founded the network, or without a limited key on the node that has the root key.</p>
    <//>
  `;
}

export function MembersPage() {
  const { socket } = useSwarm().caller;
  const reading = useAccess();
  const [dialog, open] = useDialog();
  const cards = (/** @type {Go.nodes.Access} */ access) => html`
    ${!access.root && html`<${WhyNotMore} access=${access} />`}
    ${
      access.any_owner &&
      !access.open &&
      html`<${Notice} tone="info"><p>Owners need no ticket here, because the founder's node has run with <code>--accept any</code>. They appear once they have an app, and have no quota until you set one.</p><//>`
    }
    <${Members} access=${access} open=${open} />
    <${Tickets} access=${access} open=${open} />
    <${Keys} access=${access} open=${open} />
  `;
  return html`
    <${PageHead} title="Members" about="The keys that may run apps and nodes in this network.">
      ${reading.data && (reading.data.root || socket) && html`<${Invite} access=${reading.data} open=${open} />`}
    <//>
    ${whenRead(reading, "the network", cards)}${dialog}
  `;
}
