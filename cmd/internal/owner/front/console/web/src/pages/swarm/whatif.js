// The planner's prediction for the death of a node.
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Card } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { Concern } from "./concern.js";

/** @param {{ outcome: Go.overview.Outcome }} props */
function Outcome({ outcome }) {
  const { keyless } = useSwarm().caller;
  /** @type {(title: string, fates: (Go.overview.NetworkFate | Go.overview.ReplicaFate | Go.overview.CopyFate | Go.overview.VoterFate | Go.overview.SiteFate)[]) => unknown} */
  const group = (title, fates) =>
    fates.length > 0 &&
    html`<h3>${title}</h3><ul class="concerns">${fates.map((f) => html`<${Concern} ...${f} href=${f.app && to("apps", keyless ? f.app : f.name)} />`)}</ul>`;
  return html`
    <p><strong>${outcome.summary}</strong></p>
    ${group("Network", outcome.network)}${group("Replicas", outcome.replicas)}${group("Copies", outcome.copies)}${group("Votes", outcome.voters)}${group("Sites", outcome.sites)}
    ${outcome.other_replicas > 0 && html`<small>The prediction includes the room for ${count(outcome.other_replicas, "replica")} of other owners.</small>`}
  `;
}

/** @param {{ node: string }} props a node's key */
export function WhatIf({ node }) {
  const reading = useRead("swarm.what-if", { node }, { everyMs: 30_000 });
  return html`
    <${Card} title="What if this node dies?" command=${form("node", "status", nodeName(node), "--what-if")}>
      ${whenRead(reading, "the planner's answer", (outcome) => html`<${Outcome} outcome=${outcome} />`)}
    <//>
  `;
}
