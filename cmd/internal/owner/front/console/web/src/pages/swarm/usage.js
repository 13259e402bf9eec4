// The present usage of the apps, the busiest first.
import { useState } from "preact/hooks";
import { bytes, count } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead, useSwarm } from "../../core/live.js";
import { appRef, to } from "../../core/router.js";
import { Card, Facts, MemoryMeter } from "../../ui/parts.js";
import { Empty, whenRead } from "../../ui/states.js";

const appsShown = 5;
// Each measurement asks every node that runs a replica. With more nodes, the user starts it.
const mostNodesUnasked = 24;

/** @param {Go.usage.NodeLoad[]} replicas */
function sumLoads(replicas) {
  const sum = (/** @type {(r: Go.usage.NodeLoad) => number} */ of) => replicas.reduce((total, r) => total + of(r), 0);
  return {
    cores: sum((r) => r.load.cpu_cores),
    memory: sum((r) => r.load.memory_bytes),
    reserved: sum((r) => r.reserved_memory_bytes),
    disk: sum((r) => r.load.disk_bytes + r.load.standby_bytes + r.load.retained_bytes),
    network: sum((r) => r.load.received_bytes_per_second + r.load.sent_bytes_per_second),
  };
}

/** @param {Go.report.Problem[]} problems */
function describeProblems(problems) {
  const [one, older] = ["one-node", "outdated"].map((code) => problems.filter((p) => p.code === code));
  const silent = problems.length - one.length - older.length;
  return [
    ...one.map((p) => `These figures cover only ${nodeName(p.node ?? "")}, because the console has no key to ask the other nodes.`),
    older.length > 0 && `These figures lack ${count(older.length, "node")} whose formd is too old for this form.`,
    silent > 0 && `These figures lack ${count(silent, "node")}, which did not answer.`,
  ].filter(Boolean);
}

/** @param {{ loads: Go.usage.LoadsNodeLoad, apps: Go.overview.App[] }} props */
function Loads({ loads: { replicas, problems }, apps }) {
  if (replicas.length + problems.length === 0) return html`<p class="dim">The nodes take their first measurement within a few seconds.</p>`;
  const all = sumLoads(replicas);
  const byID = new Map(apps.map((app) => [app.id, app]));
  const busiest = [...new Set(replicas.filter((r) => r.state === "running").map((r) => r.instance))].slice(0, appsShown);
  const row = (/** @type {string} */ id) => {
    const [app, own] = [byID.get(id), replicas.filter((r) => r.instance === id && r.state === "running")];
    const { cores, memory, reserved } = sumLoads(own);
    return html`
      <li key=${id}>
        <a href=${to("apps", app ? appRef(app) : id, "usage")}>${own[0].name}</a>
        <${MemoryMeter} label="Memory of ${own[0].name}" used=${memory} guest=${reserved} more=" · ${cores.toFixed(2)} cores" />
      </li>
    `;
  };
  const facts = [
    ["CPU", `${all.cores.toFixed(2)} cores`],
    ["Memory", bytes(all.memory)],
    ["Disk", bytes(all.disk)],
    ["Network", `${bytes(all.network)}/s`],
  ];
  return html`
    <div class="usage">
      <${Facts} facts=${facts} />
      ${busiest.length > 0 && html`<ul>${busiest.map(row)}</ul>`}
      ${replicas.some((r) => r.source === "fake") && html`<small>Some nodes run no real VMs, so their CPU and memory are missing.</small>`}
      ${describeProblems(problems).map((text) => html`<small>${text}</small>`)}
    </div>
  `;
}

/** @param {{ apps: Go.overview.App[], many: boolean }} props */
function Measured({ apps, many }) {
  const reading = useRead("swarm.usage", {}, { everyMs: many ? 300_000 : 5000, live: !many });
  return whenRead(reading, "the usage", (loads) => html`<${Loads} loads=${loads} apps=${apps} />`);
}

export function UsageCard() {
  const { apps, caller, self } = useSwarm();
  const [asked, setAsked] = useState(false);
  const hosts = new Set(apps.flatMap((app) => app.replicas.map((r) => r.node))).size;
  const many = hosts > mostNodesUnasked;
  let body = html`<${Measured} apps=${apps} many=${many} />`;
  if (hosts === 0) {
    body = html`<${Empty} title="Nothing runs"><p>Once an app runs, you see its CPU, memory, disk and network here.</p><//>`;
  } else if (many && !asked) {
    body = html`
      <${Empty} title="Not measured yet">
        <p>${caller.keyless ? `Without a key, a measurement covers only ${nodeName(self)}.` : `A measurement asks all ${count(hosts, "node")} that run your apps.`}</p>
        <button type="button" onClick=${() => setAsked(true)}>Measure</button>
      <//>
    `;
  }
  return html`<${Card} title="Usage" command="form top">${body}<//>`;
}
