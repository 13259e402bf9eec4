// A node's own facts, checks and events.
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Command, Remedy } from "../../ui/command.js";
import { Badge, Card, Facts, Time } from "../../ui/parts.js";
import { Notice, whenRead } from "../../ui/states.js";
import { Key } from "./parts.js";

const accelerations = new Map([
  ["kvm", "KVM"],
  ["tcg", "emulation, which is slow"],
  ["fake", "simulated, for tests"],
]);

const acceptances = new Map([
  ["members", "all members"],
  ["invited", "invited members"],
]);

/** @param {{ details: Go.nodes.Details }} props */
export function Alarms({ details: { twin, equivocations, unwritable } }) {
  const alarms = [
    twin &&
      `A second host${twin === "?" ? "" : ` at ${twin}`} runs with this node's key. Stop one of the two, and give it an empty --data folder.`,
    equivocations && `This node has signed ${equivocations}. Either two hosts use its key, or it is dishonest. Ask its operator.`,
    unwritable && "This node cannot write its disk. Free some space, or repair the disk under --data.",
  ];
  return alarms.map((text) => text && html`<${Notice} tone="bad"><p class="lines">${text}</p><//>`);
}

/** @param {{ node: Go.overview.Node, details: Go.nodes.Details }} props */
export function NodeFacts({ node, details: d }) {
  /** @type {(title: string, text: string) => [string, string] | false} */
  const ifAny = (title, text) => text !== "" && [title, text];
  const facts = [
    ["Version", d.version],
    ["Runs VMs with", accelerations.get(d.accel) ?? d.accel],
    ["Accepts apps of", acceptances.get(d.accepts) ?? d.accepts],
    ["Operators", d.operators.length > 0 ? d.operators.map((key) => html`<div><${Key} id=${key} /></div>`) : "none named"],
    d.assigned && ["Assigned operator", html`<${Key} id=${d.assigned} />`],
    ["Contact", d.contact || "none given"],
    ["Stores", count(d.packs, "pack")],
    ifAny("Labels", d.labels),
    ifAny("Reserved for operators", d.reserved),
    ifAny("Limit per owner", d.per_owner),
  ];
  return html`
    <${Facts} facts=${facts} />
    <dl class="wide-facts">
      ${d.strangers && html`<div><dt>Limits on strangers' guests</dt><dd>${d.strangers}</dd></div>`}
      <div><dt>Peer ID</dt><dd><${Command} text=${node.key} /></dd></div>
      <div><dt>Addresses</dt><dd>${d.addresses.map((address) => html`<div><code>${address.replace(`/p2p/${node.key}`, "")}</code></div>`)}</dd></div>
    </dl>
  `;
}

/** @param {{ checks: Go.api.Check[] }} props */
function CheckList({ checks }) {
  const item = (/** @type {Go.api.Check} */ c) => html`
    <li>
      <${Badge} tone=${c.state === "ok" ? "good" : c.state === "warn" ? "warn" : "bad"}>${["ok", "warn"].includes(c.state) ? c.state : "fail"}<//>
      <div>
        <p class="lines"><strong>${c.name}</strong> ${c.detail}</p>
        ${c.fix && c.state !== "ok" && html`<ul class="remedies"><${Remedy} text=${c.fix} /></ul>`}
      </div>
    </li>
  `;
  return html`<ul class="node-checks">${checks.map(item)}</ul>`;
}

/** @param {{ node: string }} props */
function CheckResults({ node }) {
  // A node asks its peers for these checks, so they repeat seldom.
  return whenRead(useRead("node.checks", { node }, { everyMs: 60_000, live: false }), "the node's checks", (checks) => {
    const [passed, others] = [checks.filter((c) => c.state === "ok"), checks.filter((c) => c.state !== "ok")];
    return html`
      ${others.length > 0 && html`<${CheckList} checks=${others} />`}
      <details><summary>${count(passed.length, "check")} passed</summary><${CheckList} checks=${passed} /></details>
    `;
  });
}

/** @param {{ node: Go.overview.Node, addresses: string[] }} props */
export function Checks({ node, addresses: [address] }) {
  const { self, caller } = useSwarm();
  const isConnected = node.key === self;
  if (!isConnected && caller.keyless) {
    return html`<${Card} title="Checks"><p class="dim">Only a member's key can ask another node. Run this on the node's host:</p>
      <div><${Command} text=${form("doctor")} elsewhere /></div><//>`;
  }
  const command = isConnected ? form("doctor") : address && form("doctor", "--peer", address);
  return html`<${Card} title="Checks" command=${command}><${CheckResults} node=${node.key} /><//>`;
}

/** @param {{ node: Go.overview.Node, events: Go.history.PastEvent[] }} props */
export function Events({ node, events }) {
  const item = (/** @type {Go.history.PastEvent} */ e) =>
    html`<li><small><${Time} time=${e.time} /></small><span class="lines">${e.text}</span></li>`;
  return html`
    <${Card} title="Recent events" command=${form("node", "status", node.name)} tools=${html`<a href=${to("history")}>History</a>`}>
      ${events.length > 0 ? html`<ul class="node-events">${[...events].reverse().map(item)}</ul>` : html`<p class="dim">${node.name} has not joined, died or drained lately. History shows the replicas that came and went.</p>`}
    <//>
  `;
}
