// The list of nodes.
import { bytes, count, digits, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Card, NodeBadge, NodeLink, PageHead } from "../../ui/parts.js";
import { table } from "../../ui/table.js";
import { Figure, Room } from "./capacity.js";
import { Steps } from "./parts.js";

export { NodePage } from "./node.js";

/** @typedef {Go.overview.Node} Node */

/** @param {Node} node */
const isServing = (node) => node.live === "alive" && !node.draining;

/** @param {{ nodes: Node[] }} props */
function Totals({ nodes }) {
  const alive = nodes.filter((n) => n.live === "alive");
  const sum = (/** @type {(n: Node) => number} */ of) => alive.reduce((total, n) => total + of(n), 0);
  const [memory, disk] = [sum((n) => n.memory_bytes), sum((n) => n.disk_bytes)];
  const [freeMemory, freeDisk] = [sum((n) => n.free_memory_bytes), sum((n) => n.free_disk_bytes)];
  return html`
    <dl class="figures">
      <${Figure} title="Nodes alive" value=${digits(alive.length)} about="of ${digits(nodes.length)}" />
      <${Figure} title="CPUs" value=${digits(sum((n) => n.cpus))} about="for ${count(
        sum((n) => n.replicas),
        "replica",
      )}" />
      <${Figure} title="Memory free" value=${bytes(freeMemory)} about="of ${bytes(memory)}" />
      <${Figure} title="Disk free" value=${bytes(freeDisk)} about="of ${bytes(disk)}" />
    </dl>
  `;
}

export function NodesPage() {
  const { nodes, self } = useSwarm();
  const list = table({
    label: "nodes",
    rows: [...nodes.filter((n) => !isServing(n)), ...nodes.filter(isServing)],
    id: (n) => n.key,
    search: (n) => `${n.name} ${n.region} ${n.live} ${n.draining ? "draining" : ""} ${n.key}`,
    columns: [
      { title: "Node", cell: (n) => html`<${NodeLink} node=${n.key} />${n.key === self && html` <span class="tag">connected</span>`}` },
      { title: "State", cell: (n) => html`<${NodeBadge} live=${n.live} draining=${n.draining} />` },
      { title: "Region", cell: (n) => html`<span class="lines">${n.region || "–"}</span>` },
      {
        title: "Memory reserved",
        cell: (n) => html`<${Room} label="Memory reserved" free=${n.free_memory_bytes} total=${n.memory_bytes} />`,
      },
      { title: "Disk reserved", cell: (n) => html`<${Room} label="Disk reserved" free=${n.free_disk_bytes} total=${n.disk_bytes} />` },
      { title: "CPUs", kind: "number", cell: (n) => n.cpus },
      { title: "Replicas", kind: "number", cell: (n) => n.replicas },
      { title: "Copies", kind: "number", cell: (n) => n.copies },
    ],
  });
  const steps = [
    ["Install Formation on a Debian or Ubuntu server, over your ssh:", form("node", "add", "root@SERVER")],
    [html`Or <a href=${to("members")}>create a ticket</a>, and run this on a machine that has formd:`, "formd run --join TICKET"],
  ];
  return html`
    <${PageHead} title="Nodes" about="The machines that run the swarm's apps." />
    <${Totals} nodes=${nodes} />
    <${Card} title="All nodes" command=${form("node", "ls")}>${list}<//>
    <${Card} title="Add a node"><${Steps} steps=${steps} /><//>
  `;
}
