// What nodes offer, and how much of it replicas have reserved.
import { bytes, count } from "../../core/format.js";
import { html } from "../../core/html.js";
import { Meter } from "../../ui/parts.js";

/** @param {{ title: string, value: string | number, about?: string, children?: import("./parts.js").Children }} props */
export function Figure({ title, value, about, children }) {
  return html`<div class="card node-figure"><small>${title}</small><strong>${value}</strong>${about && html`<small>${about}</small>`}${children}</div>`;
}

/** @param {{ label: string, free: number | null, total: number }} props an older node reports only the total */
export function Room({ label, free, total }) {
  if (free === null) return html`<small>${bytes(total)} in all</small>`;
  const used = Math.max(0, total - free);
  return html`<${Meter} label=${label} used=${used} total=${total} text="${bytes(used)} of ${bytes(total)} reserved" />`;
}

/** @param {{ node: Go.overview.Node }} props */
export function Capacity({ node }) {
  /** @type {(title: string, free: number | null, total: number) => unknown} */
  const room = (title, free, total) =>
    html`<${Figure} title=${title} value=${free === null ? "–" : bytes(free)}><${Room} label=${title} free=${free} total=${total} /><//>`;
  return html`
    <div class="node-figures">
      <${Figure} title="Replicas" value=${node.replicas} about="and ${count(node.copies, "copy", "copies")} as a standby" />
      <${Figure} title="CPUs" value=${node.cpus} about="shared by the replicas" />
      ${room("Free memory", node.free_memory_bytes, node.memory_bytes)}${room("Free disk", node.free_disk_bytes, node.disk_bytes)}
    </div>
  `;
}
