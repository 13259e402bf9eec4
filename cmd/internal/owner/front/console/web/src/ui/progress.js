// The progress of tasks: within a page or a dialog, and in the tray.
import { useEffect, useState } from "preact/hooks";
import { bytes } from "../core/format.js";
import { html } from "../core/html.js";
import { path } from "../core/router.js";
import { useSignal } from "../core/signal.js";
import { dismiss, tray } from "../core/tasks.js";
import { Icon } from "./icon.js";
import { Failure } from "./states.js";

/** @typedef {import("../core/tasks.js").Task} Task */

/** @param {{ line: import("../core/tasks.js").Line, running: boolean }} props */
function ProgressLine({ line, running }) {
  const busy = line.kind === "step" && !line.ended && running;
  return html`
    <li class=${line.kind}>
      ${busy ? html`<span class="spinner" />` : line.kind === "warning" ? html`<${Icon} name="alert" />` : html`<span class="dot" />`}
      <span class="lines">${line.text}${busy && line.total > 0 && ` (${bytes(line.done)} of ${bytes(line.total)})`}</span>
    </li>
  `;
}

/** @param {{ task: Task }} props */
export function Progress({ task }) {
  const { status, lines, output, error } = useSignal(task.state);
  return html`
    <div class="progress">
      ${lines.length > 0 && html`<ol>${lines.map((line) => html`<${ProgressLine} line=${line} running=${status === "running"} />`)}</ol>`}
      ${output && html`<div class="output" tabindex="0" role="group" aria-label="Output"><pre>${output.replace(/\r\n?/g, "\n")}</pre></div>`}
      ${error && html`<${Failure} error=${error} />`}
    </div>
  `;
}

/**
 * A task that has failed keeps only its title when the user changes the page, so that it covers little of the next.
 * @param {{ task: Task }} props
 */
function TrayTask({ task }) {
  const { status } = useSignal(task.state);
  const [folded, setFolded] = useState(false);
  useEffect(() => (status === "failed" ? path.follow(() => setFolded(true)) : undefined), [status]);
  return html`
    <div class="task ${status}">
      <div class="row">
        ${status === "running" ? html`<span class="spinner" />` : html`<${Icon} name=${status === "done" ? "check" : "alert"} />`}
        <strong>${task.title}${status === "running" ? "…" : `: ${status}`}</strong>
        <button type="button" class="quiet" aria-expanded=${!folded} onClick=${() => setFolded(!folded)}>Details</button>
        <button type="button" class="quiet" aria-label="Dismiss" onClick=${() => dismiss(task)} hidden=${status === "running"}>
          <${Icon} name="cross" />
        </button>
      </div>
      ${!folded && html`<${Progress} task=${task} />`}
    </div>
  `;
}

export function Tray() {
  const tasks = useSignal(tray);
  return html`<aside class="tray" aria-label="Actions" aria-live="polite">${tasks.toReversed().map((t) => html`<${TrayTask} key=${t.id} task=${t} />`)}</aside>`;
}
