// The page of one node.
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Command } from "../../ui/command.js";
import { Card, NodeBadge, PageHead } from "../../ui/parts.js";
import { Empty, Failure, Notice, whenRead } from "../../ui/states.js";
import { WhatIf } from "../swarm/whatif.js";
import { Capacity } from "./capacity.js";
import { Drain } from "./drain.js";
import { Alarms, Checks, Events, NodeFacts } from "./facts.js";
import { Silent } from "./forget.js";
import { Guests } from "./guests.js";
import { keyEnd, Steps, useAccess, useDialog } from "./parts.js";
import { Refusals } from "./refuse.js";
import { Vouches } from "./vouch.js";

/** @typedef {import("./parts.js").OpenDialog} OpenDialog */

/**
 * Returns the host of the first address that other machines can reach. The node chooses its addresses, so
 * only the characters of an IP address or a domain pass.
 * @param {string[]} addresses
 */
function hostOf(addresses) {
  const hosts = addresses.map((address) => address.match(/^\/(?:ip[46]|dns[46]?)\/([0-9a-z][0-9a-z.:-]*)\/(?!.*p2p-circuit)/i)?.[1]);
  return hosts.find((host) => host && !/^(127\.|0\.0\.0\.0$|fe80:)/.test(host)) ?? "SERVER";
}

/** @param {{ node: Go.overview.Node, addresses: string[], limited: boolean }} props */
function Elsewhere({ node, addresses, limited }) {
  if (limited) {
    return html`<${Card} title="Drain and refuse"><p class="dim">A limited key cannot drain a node or refuse its guests.</p><//>`;
  }
  const command = `ssh -t -L 8700:127.0.0.1:8700 root@${hostOf(addresses)} form ui --listen 127.0.0.1:8700`;
  return html`
    <${Card} title="Drain and refuse">
      <p class="dim">A node takes these orders only on its own socket, and this console does not use the socket of ${node.name}.</p>
      <${Steps} steps=${[["If you operate the node, open a console on its host:", command]]} />
    <//>
  `;
}

/** @param {{ node: Go.overview.Node, open: OpenDialog }} props */
function KnownNode({ node, open }) {
  const { self, caller } = useSwarm();
  const isOperated = caller.socket && self === node.key;
  const details = useRead("node.details", { node: node.key }, { everyMs: 3000, live: false });
  const access = useAccess();
  const d = details.data;
  const about = [node.region, node.key === self && `the console is connected to this node${isOperated ? "'s socket" : ""}`];
  return html`
    <${PageHead} title=${node.name} badge=${html`<${NodeBadge} live=${node.live} draining=${node.draining} />`}
      about=${html`<a href=${to("nodes")}>Nodes</a>${about.map((text) => text && ` · ${text}`)}`}>
      ${isOperated && html`<${Drain} node=${node} open=${open} />`}
    <//>
    ${access.error && html`<${Failure} error=${access.error} />`}
    ${node.live !== "alive" && d && access.data && html`<${Silent} node=${node} details=${d} access=${access.data} open=${open} />`}
    ${
      node.draining &&
      html`<${Notice} tone="info"><p>
        This node accepts no new replicas, and moves its own away: ${count(node.replicas, "replica")} left. Data without copies stays here.
      </p><//>`
    }
    ${d && html`<${Alarms} details=${d} />`}
    <${Capacity} node=${node} />
    <${Guests} node=${node} isOperated=${isOperated} open=${open} />
    <div class="columns">
      <div class="stack">
        <${Card} title="Facts" command=${form("node", "status", node.name)}>
          ${whenRead(details, "the node's facts", (data) => html`<${NodeFacts} node=${node} details=${data} />`)}
        <//>
        ${d && access.data && html`<${Vouches} node=${node} details=${d} access=${access.data} open=${open} />`}
      </div>
      <div class="stack">
        ${node.live !== "dead" && html`<${WhatIf} node=${node.key} />`}
        ${node.live === "alive" && d && html`<${Checks} node=${node} addresses=${d.addresses} />`}
        ${isOperated ? html`<${Refusals} node=${node} open=${open} />` : html`<${Elsewhere} node=${node} addresses=${d?.addresses ?? []} limited=${access.data?.limited ?? false} />`}
        ${d && html`<${Events} node=${node} events=${d.events} />`}
      </div>
    </div>
  `;
}

/** @param {{ node: string }} props a node's key */
export function NodePage({ node: key }) {
  const node = useSwarm().nodes.find((n) => n.key === key);
  const [dialog, open] = useDialog();
  const missing = html`
    <${PageHead} title="…${keyEnd(key)}" />
    <${Empty} title="The swarm has no such node" icon="nodes">
      <p>It may have been forgotten, or dead for more than a week.</p>
      <a href=${to("nodes")}>See all nodes</a><${Command} text=${form("node", "ls")} />
    <//>
  `;
  return html`${node ? html`<${KnownNode} node=${node} open=${open} />` : missing}${dialog}`;
}
