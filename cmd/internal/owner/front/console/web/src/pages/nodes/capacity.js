// The capacity of nodes, and how much of it replicas have reserved.
import { bytes, count } from "../../core/format.js";
import { html } from "../../core/html.js";
import { Meter } from "../../ui/parts.js";

/** @param {{ title: string, value: string | number, about?: string }} props */
export function Figure({ title, value, about }) {
  return html`<div><dt>${title}</dt><dd>${value} <small>${about}</small></dd></div>`;
}

/** @param {{ label: string, free: number, total: number }} props */
export function Room({ label, free, total }) {
  const used = Math.max(0, total - free);
  return html`<${Meter} label=${label} used=${used} total=${total} text="${bytes(used)} of ${bytes(total)}" />`;
}

/** @param {{ node: Go.overview.Node }} props */
export function Capacity({ node }) {
  /** @type {(title: string, free: number, total: number) => unknown} */
  const room = (title, free, total) => html`<${Figure} title=${title} value=${bytes(free)} about="of ${bytes(total)}" />`;
  return html`
    <dl class="figures">
      <${Figure} title="Replicas" value=${node.replicas} about="and ${count(node.copies, "copy", "copies")}" />
      <${Figure} title="CPUs" value=${node.cpus} />
      ${room("Memory free", node.free_memory_bytes, node.memory_bytes)}${room("Disk free", node.free_disk_bytes, node.disk_bytes)}
    </dl>
  `;
}
