// The scheduled backups of an app: how they go, and the list of them.
import { useState } from "preact/hooks";
import { bytes, count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Action, Ask, Question } from "../../ui/action.js";
import { Badge, Card, Facts, NodeLink, Time } from "../../ui/parts.js";
import { PlanLines } from "../../ui/plan.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { BackupToFile, EndSchedule, Schedule } from "./backup-dialogs.js";
import { ReplaceFromFile } from "./bring-back.js";
import { ScopeField } from "./restore.js";
import { announced, replicaRef, silentHosts } from "./shared.js";

/** @typedef {import("./shared.js").TabProps} TabProps */
/** @typedef {Go.backups.Listed} Backup */

/**
 * @param {string} app
 * @param {Backup} backup
 */
const restoreCommand = (app, { id, slot }, scope = "") =>
  form("restore", "--instance", `${app}/${slot}`, "--backup", id, scope ? `--${scope}` : undefined);

/**
 * Only the downloaded backup tells what a restore would replace, so this dialog has two steps.
 * @param {import("./shared.js").DialogProps & { backup: Backup }} props
 */
function Restore({ app, instance, backup, onClose }) {
  const [scope, setScope] = useState("");
  const [plan, setPlan] = useState(/** @type {Go.appdata.RestorePlan | undefined} */ (undefined));
  const request = { app, id: backup.id, slot: backup.slot, scope };
  const shared = { title: `Restore backup ${backup.id}?`, command: restoreCommand(app, backup, scope), onClose };
  if (!plan) {
    return html`
      <${Question} key="plan" ...${shared} label="Show the plan" staysOpen onDone=${setPlan}
        start=${() => startTask(`Read backup ${backup.id}`, "backups.plan", request)}>
        <${ScopeField} scope=${scope} onChange=${setScope} />
        <p class="dim">The console first downloads and checks the backup (${bytes(backup.size_bytes)}). That changes nothing.</p>
      <//>
    `;
  }
  return html`
    <${Question} key="restore" ...${shared} label="Restore" typeName=${instance.name}
      start=${() => announced(startTask(`Restore backup ${backup.id}`, "backups.restore", { ...request, agreed: plan.terms }))}>
      <${PlanLines} plan=${plan.plan} />
    <//>
  `;
}

/** @param {TabProps & { backup: Backup }} props */
function RowActions(props) {
  const [app, { id, slot }] = [props.app, props.backup];
  return html`
    <${Action} label="Verify" compact command=${form("backups", "verify", `${app}/${slot}`, id)}
      start=${() => startTask(`Verify backup ${id}`, "backups.verify", { app, id, slot })} />
    <${Ask} label="Restore backup" compact command=${restoreCommand(app, props.backup)}
      ask=${(/** @type {() => void} */ close) => html`<${Restore} ...${props} onClose=${close} />`} />
  `;
}

/** @param {{ status: Go.api.BackupStatus, replica: string }} props */
function Problems({ status: s, replica }) {
  const problems = [
    s.overdue && `The backup of ${replica} is overdue.`,
    s.failure && `The last attempt for ${replica} has failed: ${s.failure}`,
    s.waits && `The backups of ${replica} wait: ${s.waits}`,
    s.lacks && `The last backup of ${replica} lacks ${s.lacks}`,
    s.same_disk && `The backups of ${replica} are on its own disk, and would be lost with that disk.`,
    s.damaged > 0 && `${replica} has ${count(s.damaged, "damaged backup")}.`,
  ].filter(Boolean);
  return (
    problems.length > 0 &&
    html`<${Notice} tone=${s.overdue || s.failure ? "bad" : "warn"}>${problems.map((p) => html`<p class="lines">${p}</p>`)}<//>`
  );
}

/** @param {TabProps & { status: Go.appdata.BackupStatus }} props */
function Scheduled({ app, instance, status }) {
  // A listing costs requests to the place, so it repeats only after a new backup.
  const changes = status.replicas.map((s) => `${s.schedule} ${s.last}`).join();
  const reading = useRead("backups.list", { app }, { live: false, everyMs: Number.POSITIVE_INFINITY, changes });
  const isPartial = silentHosts(instance).length > 0;
  const last = (/** @type {Go.api.BackupStatus} */ s) =>
    html`<div>${s.running ? html`<${Badge} tone="info">running<//>` : s.last_made ? html`<${Time} time=${s.last_made} />` : isPartial ? "unknown" : "none yet"}</div>`;
  const show = (/** @type {Go.appdata.BackupList} */ { backups, warnings }) => html`
    ${warnings.length > 0 && html`<${Notice} tone="warn">${warnings.map((text) => html`<p class="lines">${text}</p>`)}<//>`}
    ${
      backups.length === 0
        ? html`<p class="dim">${isPartial ? "No backup was found, but a node does not answer." : "The place has no backup of this app yet."}</p>`
        : table({
            label: "backups",
            rows: backups.toSorted((a, b) => Date.parse(b.made) - Date.parse(a.made)),
            id: (b) => `${b.slot} ${b.id}`,
            first: 8,
            columns: [
              {
                title: "Backup",
                cell: (b) => html`<code>${b.id}</code>${b.problem && html`<small class="bad toned">${b.problem}</small>`}`,
              },
              { title: "Made", cell: (b) => html`<${Time} time=${b.made} />` },
              {
                title: "By",
                cell: (b) =>
                  html`${b.node && html`<${NodeLink} node=${b.node} />`}${instance.desired.replicas > 1 && html`<small>replica ${b.slot}</small>`}`,
              },
              { title: "Size", kind: "number", cell: (b) => html`${bytes(b.size_bytes)}<small>${bytes(b.added_bytes)} added</small>` },
              { title: "Actions", kind: "actions", cell: (b) => html`<${RowActions} app=${app} instance=${instance} backup=${b} />` },
            ],
          })
    }
  `;
  return html`
    <${Facts} facts=${[
      ["Last backup", status.replicas.map(last)],
      ["Every", status.every],
      ["Keeps", status.keep.replace(/(\w+)=(\d+)/g, "$2 $1").replaceAll(",", ", ")],
      ["Place", reading.data?.place ?? "–"],
    ]} />
    ${status.replicas.map((s) => html`<${Problems} status=${s} replica=${replicaRef({ app, instance }, s.slot)} />`)}
    ${whenRead(reading, "the backups", show)}
  `;
}

/** @param {TabProps} props */
export function Backups(props) {
  const { app, instance } = props;
  const schedule = instance.spec.backups;
  const reading = useRead("backups.status", { app }, { live: false, changes: JSON.stringify(schedule) });
  const status = reading.data;
  const tools = html`
    ${schedule && html`<${Action} label="Back up now" compact command=${form("backups", "now", app)} start=${() => startTask(`Back up ${instance.name}`, "backups.now", { app })} />`}
    <${Ask} label=${schedule ? "Change schedule" : "Set a schedule"} compact whyNot=${!status && "The schedule is not known yet"}
      command=${form("backups", "set", app, ...(schedule ? ["--every", status?.every ?? "1d"] : ["--to", instance.name]))}
      ask=${(/** @type {() => void} */ close) => html`<${Schedule} ...${props} status=${status} onClose=${close} />`} />
    ${schedule && html`<${EndSchedule} ...${props} />`}
    <${Ask} needs="volumes" label="Save to a file" compact command=${form("backups", "create", replicaRef(props, 0), "-o", `${instance.name}.backup`)}
      ask=${(/** @type {() => void} */ close) => html`<${BackupToFile} ...${props} onClose=${close} />`} />
    <${Ask} label="Restore a file" compact command=${form("restore", "FILE", "--name", instance.runs_in ?? instance.name)}
      ask=${(/** @type {() => void} */ close) => html`<${ReplaceFromFile} ...${props} onClose=${close} />`} />
  `;
  return html`
    <${Card} title="Backups" command=${schedule && form("backups", "ls", app)} tools=${tools}>
      ${whenRead(reading, "the schedule", (status) =>
        schedule
          ? html`<${Scheduled} ...${props} status=${status} />`
          : html`<${Empty} title="No scheduled backups" icon="shield"><p>With a schedule, the app's node writes encrypted backups to a bucket or a folder, also while you are offline.</p><//>`,
      )}
    <//>
  `;
}
