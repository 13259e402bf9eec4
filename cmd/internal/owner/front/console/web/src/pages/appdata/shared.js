// The parts that the tabs about releases, data, secrets and readers share.
import { short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName } from "../../core/live.js";
import { showInTray } from "../../core/tasks.js";
import { NodeLink } from "../../ui/parts.js";
import { Notice } from "../../ui/states.js";

/** @typedef {{ app: string, instance: Go.api.Instance }} TabProps */
/** @typedef {TabProps & { onClose: () => void }} DialogProps */

/**
 * Returns the options of useRead for a call that asks several nodes. It repeats when this app changes, and
 * not when another does.
 * @param {Go.api.Instance} instance
 * @param {number} [everyMs]
 */
export function whenAppChanges({ generation, replicas }, everyMs = 20_000) {
  const changes = JSON.stringify([
    generation,
    replicas.map((r) => [r.node, r.phase, r.ready, r.pack, r.on_trial, r.undone, r.copies?.length]),
  ]);
  return { live: false, everyMs, changes };
}

/**
 * Keeps the notes of a dialog's task on the screen after it has succeeded and the dialog has closed.
 * @template {import("../../core/tasks.js").Task<unknown>} Task
 * @param {Task} task
 */
export function announced(task) {
  task.result.then(() => task.state.value.status === "done" && showInTray(task));
  return task;
}

/** Returns the local time, for the name of a checkpoint or a file. */
export function timeStamp() {
  const local = new Date(Date.now() - new Date().getTimezoneOffset() * 60_000).toISOString();
  return local.slice(0, 19).replace("T", "-").replaceAll(":", "");
}

/**
 * Names one replica, unless the app has only one.
 * @param {TabProps} props
 * @param {number} slot
 */
export function replicaRef({ app, instance }, slot) {
  return instance.desired.replicas > 1 || slot > 0 ? `${app}/${slot}` : app;
}

/** @param {{ id: string }} props a CID or a key */
export function ShortID({ id }) {
  return html`<code title=${id}>${short(id)}</code>`;
}

/** @param {{ nodes: string[] }} props */
export function NodeLinks({ nodes }) {
  return nodes.map((node, n) => html`${n > 0 && ", "}<${NodeLink} node=${node} />`);
}

/**
 * Returns the nodes that have a replica of the app, and do not answer.
 * @param {Go.api.Instance} instance
 */
export function silentHosts({ replicas }) {
  return [...new Set(replicas.filter((r) => r.live === "dead" || r.live === "suspect").map((r) => r.node))];
}

/** @param {{ nodes?: string[] }} props */
export function SilentNodes({ nodes = [] }) {
  if (nodes.length === 0) return null;
  return html`<${Notice} tone="warn"><p>No answer from ${nodes.map(nodeName).join(", ")}. More of this app's data may be there.</p><//>`;
}

/** @param {TabProps} props */
export function SharedVM({ instance }) {
  if (!instance.service) return null;
  return html`<${Notice} tone="info"><p>${instance.name} shares a VM with other services. This tab is about the whole VM.</p><//>`;
}
