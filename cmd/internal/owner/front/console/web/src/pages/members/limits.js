// The limits of a quota: as fields, as flags and as text.
import { bytes, count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { Field } from "../../ui/fields.js";
import { flag } from "../nodes/parts.js";

/** @typedef {Go.nodes.Limits} Limits */
/** @typedef {keyof Limits} Name */

/** @type {{ name: Name, title: string, isSize?: boolean }[]} */
export const limitKinds = [
  { name: "instances", title: "Apps" },
  { name: "replicas", title: "Replicas" },
  { name: "cpus", title: "CPUs" },
  { name: "memory", title: "Memory", isSize: true },
  { name: "disk", title: "Disk", isSize: true },
];

/** @param {(kind: (typeof limitKinds)[number]) => string} textOf */
export function makeLimits(textOf) {
  const limits = { instances: "", replicas: "", cpus: "", memory: "", disk: "" };
  for (const kind of limitKinds) limits[kind.name] = textOf(kind);
  return limits;
}

export const noLimits = makeLimits(() => "");

/**
 * Writes a size as a flag takes it, or "" for no limit.
 * @param {number} [n]
 */
export function sizeFlag(n) {
  if (!n) return "";
  const power = [4, 3, 2].find((p) => n % 1024 ** p === 0) ?? 1;
  return `${Math.ceil(n / 1024 ** power)}${" KMGT"[power]}`;
}

/** @param {Go.api.Quota} quota */
export function limitsOf(quota) {
  return makeLimits(({ name, isSize }) => (isSize ? sizeFlag(quota[name]) : String(quota[name] || "")));
}

/**
 * Returns a command that names the member's present limits, and so changes nothing until the user edits it.
 * @param {Go.api.Member} member
 */
export function presentQuotaCommand({ key, quota }) {
  const flags = limitFlags(limitsOf(quota));
  return form("member", "quota", key, ...(flags.length > 0 ? flags : ["--max-replicas", 0]));
}

/** @param {Limits} limits */
export function limitFlags(limits) {
  return limitKinds.flatMap(({ name }) => flag(`max-${name}`, limits[name].trim()));
}

/** @param {Go.api.Quota} quota */
export function quotaText({ instances, replicas, cpus, memory, disk }) {
  const parts = [
    instances && count(instances, "app"),
    replicas && count(replicas, "replica"),
    cpus && count(cpus, "CPU"),
    memory && `${bytes(memory)} of memory`,
    disk && `${bytes(disk)} of disk`,
  ];
  return parts.filter(Boolean).join(", ") || "no limit";
}

/** @param {{ legend: string, help: string, limits: Limits, onChange: (change: (last: Limits) => Limits) => void }} props */
export function LimitFields({ legend, help, limits, onChange }) {
  const field = (/** @type {(typeof limitKinds)[number]} */ { name, title, isSize }) =>
    html`<${Field} label=${title} value=${limits[name]} inputmode=${isSize ? undefined : "numeric"}
      onChange=${(/** @type {string} */ text) => onChange((last) => ({ ...last, [name]: isSize ? text : text.trim() }))} />`;
  return html`
    <fieldset class="limits">
      <legend>${legend}</legend>
      <div class="fields">${limitKinds.map(field)}</div>
      <small>Write sizes like 512 MiB or 8G. ${help}</small>
    </fieldset>
  `;
}
