// The guests of a node, by owner.
import { useState } from "preact/hooks";
import { bytes, count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Badge, Card, MemoryMeter, Meter } from "../../ui/parts.js";
import { Empty, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { Key, keyEnd } from "./parts.js";
import { Refuse } from "./refuse.js";

/** @typedef {Go.nodes.Guest} Guest */
/** @typedef {{ node: Go.overview.Node, isOperated: boolean, open: import("./parts.js").OpenDialog }} Props */

const ownersAtOnce = 10;

/** @type {Map<string, [import("../../ui/parts.js").Tone, string]>} */
const states = new Map([
  ["running", ["good", "running"]],
  ["failed", ["bad", "failed"]],
  ["stopped", ["dim", "stopped"]],
  ["standby", ["info", "copy"]],
  ["stored", ["dim", "disk only"]],
]);

/** @param {{ label: string, used?: number, reserved: number, show: (n: number) => string }} props */
function Use({ label, used, reserved, show }) {
  if (reserved === 0) return used ? show(used) : html`<span class="dim">–</span>`;
  if (used === undefined) return `${show(reserved)} reserved`;
  if (/^Memory/.test(label)) return html`<${MemoryMeter} label=${label} used=${used} guest=${reserved} />`;
  return html`<${Meter} label=${label} used=${used} total=${reserved} text="uses ${show(used)} of ${show(reserved)}" />`;
}

/** @param {Props & { owner: string, guests: Guest[] }} props */
function OwnersGuests({ node, isOperated, open, owner, guests }) {
  const { caller } = useSwarm();
  const sum = (/** @type {(g: Guest) => number} */ of) => guests.reduce((total, g) => total + of(g), 0);
  const name = (/** @type {Guest} */ g) => {
    const text = `${g.name}/${g.slot}`;
    const hasPage = g.state !== "stored" && (caller.keyless || owner === caller.owner);
    return hasPage ? html`<a href=${to("apps", caller.keyless ? g.instance : g.name)}>${text}</a>` : text;
  };
  const state = (/** @type {Guest} */ g) => {
    const [tone, text] = node.live === "dead" ? ["dim", "unknown"] : (states.get(g.state) ?? ["warn", g.state]);
    return html`<${Badge} tone=${tone}>${text}<//>`;
  };
  const cores = (/** @type {number} */ n) => String(Number(n.toFixed(2)));
  const diskOf = (/** @type {Go.api.Load | undefined} */ load) => load && load.disk_bytes + load.standby_bytes + load.retained_bytes;
  /** @type {import("../../ui/table.js").Column<Guest>[]} */
  const columns = [
    { title: "Replica", cell: name },
    { title: "State", cell: state },
    { title: "CPUs", cell: (g) => html`<${Use} label="CPUs" used=${g.load?.cpu_cores} reserved=${g.cpus} show=${cores} />` },
    { title: "Memory", cell: (g) => html`<${Use} label="Memory" used=${g.load?.memory_bytes} reserved=${g.memory_bytes} show=${bytes} />` },
    { title: "Disk", cell: (g) => html`<${Use} label="Disk" used=${diskOf(g.load)} reserved=${g.disk_bytes} show=${bytes} />` },
  ];
  const refuse = (/** @type {Guest} */ g) =>
    g.state !== "stored" && html`<${Refuse} label="Refuse…" node=${node} target=${g.instance} what=${g.name} open=${open} />`;
  if (isOperated) columns.push({ title: "Actions", kind: "actions", cell: refuse });
  const totals = [
    count(
      sum((g) => g.cpus),
      "CPU",
    ),
    `${bytes(sum((g) => g.memory_bytes))} of memory`,
    `${bytes(sum((g) => g.disk_bytes))} of disk`,
  ];
  return html`
    <div class="owner-guests">
      <div class="row">
        <strong>Owner <${Key} id=${owner} /></strong><span class="dim">reserves ${totals.join(", ")}</span>
        ${isOperated && html`<${Refuse} label="Refuse owner…" node=${node} target=${owner} what="all apps of …${keyEnd(owner)}" open=${open} />`}
      </div>
      ${table({ label: `guests of ${keyEnd(owner)}`, rows: guests, id: (g) => `${g.instance}/${g.slot}`, search: (g) => g.name, columns, first: 10 })}
    </div>
  `;
}

/** @param {Props & { guests: Go.nodes.Guests }} props */
function ByOwner({ guests: { list, no_loads }, ...props }) {
  const [limit, setLimit] = useState(ownersAtOnce);
  const { caller } = useSwarm();
  if (list.length === 0) {
    const advice = props.node.live === "alive" && !props.node.draining && html`<a href=${to("deploy")}>Deploy an app</a>`;
    return html`<${Empty} title="Nothing runs on this node">${advice}<//>`;
  }
  const owners = [...new Set(list.map((g) => g.owner))].sort((a, b) => Number(b === caller.owner) - Number(a === caller.owner));
  return html`
    ${owners.slice(0, limit).map((owner) => html`<${OwnersGuests} key=${owner} ...${props} owner=${owner} guests=${list.filter((g) => g.owner === owner)} />`)}
    ${owners.length > limit && html`<p><button type="button" onClick=${() => setLimit(limit + ownersAtOnce)}>Show more owners</button></p>`}
    ${no_loads.map((why) => html`<small class="lines">The present use is missing: ${why}</small>`)}
    ${!props.isOperated && owners.some((owner) => owner !== caller.owner) && html`<small>Only the node's operator sees what other owners' guests use.</small>`}
  `;
}

/** @param {Props} props */
export function Guests(props) {
  const reading = useRead("node.guests", { node: props.node.key }, { everyMs: 3000, live: false });
  return html`
    <${Card} title="Guests" command=${props.isOperated ? form("top", "--all") : form("ls", "--all")}>
      ${whenRead(reading, "the guests", (guests) => html`<${ByOwner} ...${props} guests=${guests} />`)}
    <//>
  `;
}
