// An app's scheduled jobs.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Action, Ask, CommandButton, Question } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { Card, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { RunsCard } from "./job-runs.js";

const example = { job: "clean-up", cron: "@daily", command: "./clean-up --days 30" };

/** @type {(app: string, job: Partial<Go.app.NewJob>) => string} */
function addCommand(app, { job, cron, zone, time_limit, command }) {
  const flags = [...(zone ? ["--zone", zone] : []), ...(time_limit ? ["--time-limit", time_limit] : [])];
  return form("jobs", "add", app, job || example.job, cron || example.cron, ...flags, "--", command || example.command);
}

/**
 * Shows a command as the user has typed it.
 * @param {string[]} argv
 */
function commandText(argv) {
  return argv.length === 3 && argv[0] === "/bin/sh" && argv[1] === "-c" ? argv[2] : form(...argv).slice("form ".length);
}

/** @param {{ app: string, names: string[], close: () => void }} props names are those of the present jobs */
function AddQuestion({ app, names, close }) {
  const [job, setJob] = useState({ job: "", cron: example.cron, zone: "", time_limit: "", command: "" });
  const [taken] = useState(names);
  const bind = (/** @type {keyof typeof job} */ key) => ({
    value: job[key],
    onChange: (/** @type {string} */ value) => setJob((last) => ({ ...last, [key]: value })),
  });
  return html`
    <${Question} title="Add a job" label=${taken.includes(job.job) ? "Replace" : "Add"} command=${addCommand(app, job)}
      whyNot=${(!job.job && "Enter a name first") || (!job.command && "Enter a command first") || (!job.cron && "Enter a schedule first")}
      onClose=${close} start=${() => startTask(`Add the job ${job.job}`, "app.job-add", { app, ...job })}>
      <${Field} label="Name" placeholder=${example.job} ...${bind("job")} help=${taken.includes(job.job) && "This replaces the job of that name."} />
      <${Field} label="Command" placeholder=${example.command} ...${bind("command")}
        help="It runs in one ready replica. Every member of the swarm can read it, so pass passwords as secrets." />
      <div class="fields">
        <${Field} label="Schedule" ...${bind("cron")} help="As in cron: 30 2 * * *" />
        <${Field} label="Time zone" placeholder="UTC" ...${bind("zone")} help="Such as Europe/Berlin" />
        <${Field} label="Time limit" placeholder="24h" ...${bind("time_limit")} help="Such as 90s or 2h" />
      </div>
    <//>
  `;
}

/** @param {{ app: string, jobs: Go.api.JobStatus[], onRemove: (job: string) => void }} props */
function JobTable({ app, jobs, onRemove }) {
  return table({
    label: "Jobs",
    rows: jobs,
    id: (j) => j.name,
    columns: [
      { title: "Job", cell: (j) => html`<strong>${j.name}</strong>${j.problem && html`<small class="toned bad">${j.problem}</small>`}` },
      { title: "Command", cell: (j) => html`<code>${commandText(j.command)}</code>` },
      { title: "Schedule", cell: (j) => html`<code>${j.cron}</code><small>${j.zone || "UTC"}</small>` },
      { title: "Next run", cell: (j) => html`${j.next && html`<${Time} time=${j.next} />`}<small>${j.waits}</small>` },
      {
        title: "Actions",
        kind: "actions",
        cell: ({ name: job }) => html`
          <${Action} needs="shell" compact label="Run now" command=${form("jobs", "run", app, job, "--detach")}
            start=${() => startTask(`Start ${job}, without waiting for its end`, "app.job-run", { app, job })} />
          <${CommandButton} needs="deploy" compact label="Remove…" command=${form("jobs", "rm", app, job)} onClick=${() => onRemove(job)} />
        `,
      },
    ],
  });
}

/** @param {import("./page.js").TabProps} props */
export function JobsTab({ app, instance }) {
  const [removing, setRemoving] = useState("");
  const names = instance.spec.jobs?.map((job) => job.name) ?? [];
  const paused = !!instance.spec.jobs_paused;
  const reading = useRead("app.jobs", { app }, { everyMs: names.length > 0 ? 2000 : 60_000, live: false });
  const verb = paused ? "Resume" : "Pause";
  const tools = html`
    ${
      (names.length > 0 || paused) &&
      html`<${Action} needs="deploy" compact label="${verb} all" command=${form("jobs", verb.toLowerCase(), app)}
        start=${() => startTask(`${verb} the jobs`, "app.jobs-pause", { app, paused: !paused })} />`
    }
    <${Ask} needs="deploy" compact label="Add a job" command=${addCommand(app, {})}
      ask=${(/** @type {() => void} */ close) => html`<${AddQuestion} app=${app} names=${names} close=${close} />`} />
  `;
  const none = html`
    <${Empty} icon="history" title="No scheduled jobs">
      <p>A job runs a command on a schedule, once for the whole app. Add one here, or with SCHEDULE in a Formfile.</p>
    <//>
  `;
  const list = (/** @type {Go.api.JobReport} */ { jobs }) =>
    jobs.length > 0 ? html`<${JobTable} app=${app} jobs=${jobs} onRemove=${setRemoving} />` : none;
  return html`
    <${Card} title="Jobs" command=${form("jobs", "ls", app)} tools=${tools}>
      ${paused && html`<${Notice} tone="info"><p>The jobs are paused, so their due times pass without a run.</p><//>`}
      ${names.length > 0 ? whenRead(reading, "the jobs", list) : none}
    <//>
    ${names.length > 0 && reading.data && html`<${RunsCard} app=${app} runs=${reading.data.runs} />`}
    ${
      removing &&
      html`<${PlannedQuestion} route="app.plan-job-remove" input=${{ app, job: removing }}
      title="Remove the job ${removing}?" label="Remove" tone="danger" command=${form("jobs", "rm", app, removing)} typeName=${removing}
        onClose=${() => setRemoving("")} start=${() => startTask(`Remove the job ${removing}`, "app.job-remove", { app, job: removing })} />`
    }
  `;
}
