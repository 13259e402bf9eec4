// The usage of an app's replicas, now and over time.
import { useState } from "preact/hooks";
import { bytes, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead } from "../../core/live.js";
import { Field } from "../../ui/fields.js";
import { Card, MemoryMeter, Meter, NodeLink } from "../../ui/parts.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { Chart } from "./chart.js";

/**
 * @typedef {object} Measure
 * @property {string} title
 * @property {string[]} sources the kinds of VMs for which nodes measure it
 * @property {(value: number) => string} format
 * @property {number} least the lowest top of its axis
 * @property {Record<string, (load: Go.api.Load) => number>} parts its lines, by the end of their labels
 */

const percent = (/** @type {number} */ cores) => `${Number((100 * cores).toFixed(cores < 0.1 ? 1 : 0))}%`;
const rate = (/** @type {number} */ n) => `${bytes(n)}/s`;
const diskOf = (/** @type {Go.api.Load} */ load) => load.disk_bytes + load.standby_bytes;
const [whole, real] = [["measured"], ["measured", "partial"]];

/** @type {Measure[]} */
const measures = [
  { title: "CPU, in percent of one core", sources: real, format: percent, least: 0.05, parts: { "": (l) => l.cpu_cores } },
  { title: "Memory", sources: real, format: bytes, least: 1 << 20, parts: { "": (l) => l.memory_bytes } },
  {
    title: "Network",
    sources: whole,
    format: rate,
    least: 1024,
    parts: { " in": (l) => l.received_bytes_per_second, " out (dashed)": (l) => l.sent_bytes_per_second },
  },
  {
    title: "Disk traffic",
    sources: whole,
    format: rate,
    least: 1024,
    parts: { " writes": (l) => l.written_bytes_per_second, " reads (dashed)": (l) => l.read_bytes_per_second },
  },
  { title: "Disk space", sources: [...real, "fake"], format: bytes, least: 1024, parts: { "": diskOf } },
];

const ranges = [
  { title: "Last 15 minutes", minutes: 15, step: 1 },
  { title: "Last hour", minutes: 60, step: 1 },
  { title: "Last 6 hours", minutes: 360, step: 5 },
  { title: "Last 24 hours", minutes: 1440, step: 15 },
];

/** @param {{ problems: Go.report.Problem[] }} props */
function Problems({ problems }) {
  const lines = problems.slice(0, 5).map((p) => html`<p>${p.node_name && `Node ${p.node_name}: `}${p.text}</p>`);
  return lines.length > 0 && html`<${Notice} tone="warn">${lines}<//>`;
}

/** @param {{ measure: Measure, all: Go.usage.NodeSeries[], range: (typeof ranges)[number] }} props */
function Figure({ measure: { title, sources, format, least, parts }, all, range }) {
  const step = range.step * 60;
  const stepOf = (/** @type {number} */ ms) => Math.floor(ms / 1000 / step) * step;
  const last = stepOf(Math.max(Date.now(), ...all.map((s) => Date.parse(s.points.at(-1)?.time ?? "") || 0)));
  const times = Array.from({ length: range.minutes / range.step + 1 }, (_, n) => last - range.minutes * 60 + n * step);
  const lines = all.flatMap((s, colour) => {
    // A standby has no VM, so it uses only space.
    const points = sources.includes(s.source) ? s.points.filter((p) => sources.includes("fake") || p.load.memory_bytes > 0) : [];
    const loads = new Map(points.map((p) => [stepOf(Date.parse(p.time)), p.load]));
    return Object.entries(parts).flatMap(([ending, pick], n) => {
      const values = times.map((time) => loads.get(time)).map((load) => (load ? Math.max(0, pick(load)) : null));
      const known = values.filter((value) => value !== null);
      return known.length > 0
        ? [{ label: `${s.name}/${s.slot} on ${nodeName(s.node)}${ending}`, colour, dashed: n > 0, values, known }]
        : [];
    });
  });
  const summary = lines.map(
    ({ label, known }) => `${label}: ${format(known[known.length - 1])} last, ${format(Math.max(...known))} at most.`,
  );
  return html`
    <figure class="usage">
      <figcaption><h3>${title}</h3><p class="for-screen-readers">${summary.join(" ")}</p></figcaption>
      ${
        lines.length > 0
          ? html`<${Chart} times=${times} lines=${lines} format=${format} least=${least} binary=${format !== percent} />`
          : html`<p class="unmeasured dim">${all.some((s) => s.source === "fake") ? "Not measured: these VMs are fake" : "No measurements in this range"}</p>`
      }
    </figure>
  `;
}

/** @param {{ replicas: Go.usage.NodeLoad[] }} props */
function Now({ replicas }) {
  /** @type {(r: Go.usage.NodeLoad, label: string, used: number, total: number, format: (n: number) => string) => import("../../core/html.js").Children} */
  const meter = (r, label, used, total, format) => {
    if (r.state !== "running" || !real.includes(r.source)) return html`<span class="dim">–</span>`;
    if (label === "Memory") return html`<${MemoryMeter} label=${label} used=${used} guest=${total} />`;
    return html`<${Meter} label=${label} used=${used} total=${total} text="${format(used)} of ${format(total)}" />`;
  };
  if (replicas.length === 0) return html`<p class="dim">No replica runs now.</p>`;
  return table({
    label: "Present usage",
    rows: replicas.toSorted((a, b) => a.slot - b.slot || a.state.localeCompare(b.state) || a.node.localeCompare(b.node)),
    id: (r) => `${r.slot} ${r.node}`,
    columns: [
      { title: "Replica", cell: (r) => html`<strong>${r.name}/${r.slot}</strong> <span class="dim">${r.state}</span>` },
      { title: "Node", cell: (r) => html`<${NodeLink} node=${r.node} />` },
      { title: "CPU", cell: (r) => meter(r, "CPU", r.load.cpu_cores, r.reserved_cpus, percent) },
      { title: "Memory", cell: (r) => meter(r, "Memory", r.load.memory_bytes, r.reserved_memory_bytes, bytes) },
      { title: "Disk", kind: "number", cell: (r) => bytes(diskOf(r.load)) },
    ],
  });
}

/** @param {import("./page.js").TabProps} props */
export function UsageTab({ app }) {
  const [choice, setChoice] = useState(ranges[1].title);
  const range = ranges.find((r) => r.title === choice) ?? ranges[1];
  const now = useRead("app.load", { app }, { live: false });
  const past = useRead("app.usage", { app, minutes: range.minutes, step_minutes: range.step }, { everyMs: 30_000, live: false });
  const chooser = html`<${Field} label="Range" value=${choice} onChange=${setChoice} options=${ranges.map((r) => [r.title, r.title])} />`;
  const charts = (/** @type {Go.usage.NodeSeries[]} */ all) =>
    all.some((s) => s.points?.length > 0)
      ? html`<div class="columns">${measures.map((m) => html`<${Figure} measure=${m} all=${all.filter((s) => s.points)} range=${range} />`)}</div>`
      : html`<${Empty} title="No measurements yet"><p>Nodes add a point each minute while the app runs. They appear here by themselves.</p><//>`;
  return html`
    <${Card} title="Now" command=${form("top", app)}>
      ${whenRead(now, "the usage", ({ replicas, problems }) => html`<${Problems} problems=${problems} /><${Now} replicas=${replicas} />`)}
    <//>
    <${Card} title="History" command=${form("top", app, "--history", `${range.minutes}m`, "--step", `${range.step}m`)} tools=${html`<div class="range">${chooser}</div>`}>
      ${whenRead(past, "the history", ({ replicas, problems }) => html`<${Problems} problems=${problems} />${charts(replicas)}`)}
    <//>
  `;
}
