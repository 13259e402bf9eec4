// The past runs of an app's jobs, and their output.
import { useState } from "preact/hooks";
import { bytes, count, duration, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Dialog } from "../../ui/action.js";
import { Command } from "../../ui/command.js";
import { Badge, Card, NodeLink, Time } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";

/** @param {{ run: Go.api.JobRun }} props */
function Result({ run: { state, exit_code, reason, missed } }) {
  const details = [exit_code && `exit code ${exit_code}`, reason, missed > 0 && `after ${count(missed, "missed run")}`];
  return html`
    <${Badge} tone=${state === "succeeded" ? "good" : state === "running" ? "info" : "bad"}>${state}<//>
    <small>${details.filter(Boolean).join(", ")}</small>
  `;
}

/** @param {{ app: string, run: Go.api.JobRun, close: () => void }} props */
function Output({ app, run, close }) {
  const everyMs = run.state === "running" ? 2000 : Number.POSITIVE_INFINITY;
  const reading = useRead("app.job-output", { app, job: run.id }, { everyMs, live: false });
  const show = (/** @type {Go.app.JobOutput} */ { text, dropped_bytes }) => html`
    ${dropped_bytes > 0 && html`<p class="dim">The first ${bytes(dropped_bytes)} are not kept.</p>`}
    ${text ? html`<div class="output" tabindex="0" role="group" aria-label="Output"><pre>${text}</pre></div>` : html`<p class="dim">It has printed nothing.</p>`}
  `;
  return html`
    <${Dialog} title="Output of ${run.job}" onClose=${close}>
      <div class="stack">
        <p class="row"><${Result} run=${run} /></p>
        ${whenRead(reading, "the output", show)}
        <footer><button type="button" onClick=${close}>Close</button><${Command} text=${form("jobs", "logs", app, run.id)} /></footer>
      </div>
    <//>
  `;
}

/** @param {{ app: string, runs: Go.api.JobRun[] }} props runs are oldest first */
export function RunsCard({ app, runs }) {
  const [opened, open] = useState(/** @type {Go.api.JobRun | undefined} */ (undefined));
  const rows = table({
    label: "Runs",
    rows: runs.toReversed(),
    first: 10,
    id: (r) => r.id,
    search: (r) => `${r.job} ${r.state}`,
    columns: [
      { title: "Job", cell: (r) => html`<strong>${r.job}</strong>${!r.due && html`<small>on request</small>`}` },
      { title: "Result", cell: (r) => html`<${Result} run=${r} />` },
      { title: "Started", cell: (r) => html`<${Time} time=${r.started} />` },
      { title: "Took", cell: (r) => r.exit_code !== null && (r.duration_seconds < 1 ? "under 1 s" : duration(r.duration_seconds)) },
      { title: "Replica", cell: (r) => html`${r.slot} on <${NodeLink} node=${r.node} />` },
      {
        title: "Actions",
        kind: "actions",
        cell: (r) => html`<span class="action"><button type="button" onClick=${() => open(r)}>Output</button></span>`,
      },
    ],
  });
  return html`
    <${Card} title="Runs" command=${form("jobs", "ls", app)}>
      ${runs.length > 0 ? rows : html`<p class="dim">No job has run yet. Press “Run now” to try one.</p>`}
      ${opened && html`<${Output} app=${app} run=${runs.find((r) => r.id === opened.id) ?? opened} close=${() => open(undefined)} />`}
    <//>
  `;
}
