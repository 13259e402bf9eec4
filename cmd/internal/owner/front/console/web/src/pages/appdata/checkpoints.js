// The checkpoints of an app.
import { useState } from "preact/hooks";
import { bytes, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Ask, Question } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { Card, Time } from "../../ui/parts.js";
import { PlanLines, PlannedQuestion, whyNoPlan } from "../../ui/plan.js";
import { Empty, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { ScopeField } from "./restore.js";
import { announced, NodeLinks, replicaRef, timeStamp } from "./shared.js";

/** @typedef {import("./shared.js").DialogProps} DialogProps */
/** @typedef {Go.client.NodeDisk & { nodes: string[] }} Checkpoint one of a replica, with all nodes that have it */

/** @param {DialogProps} props */
function Create({ app, instance, onClose }) {
  const [name, setName] = useState(timeStamp);
  const [volumesOnly, setVolumesOnly] = useState(false);
  const start = () => announced(startTask(`Create checkpoint ${name}`, "checkpoint.create", { app, name, volumes_only: volumesOnly }));
  return html`
    <${PlannedQuestion} route="checkpoint.plan-create" input=${{ app }}
      title="Create a checkpoint of ${instance.name}" label="Create" whyNot=${!name && "Enter a name first"} start=${start} onClose=${onClose}
      command=${form("checkpoint", "create", app, name, volumesOnly && "--volumes-only")}>
      <${Field} label="Name" value=${name} onChange=${setName} />
      ${instance.desired.replicas === 1 && html`<${Check} label="Save only the volumes, not the disk" checked=${volumesOnly} onChange=${setVolumesOnly} />`}
    <//>
  `;
}

/** @param {DialogProps & { checkpoint: Checkpoint }} props */
function Restore({ app, instance, checkpoint: { name, slot }, onClose }) {
  const [scope, setScope] = useState("");
  const request = { app, name, slot, scope };
  const reading = useRead("checkpoint.plan", request, { live: false, everyMs: Number.POSITIVE_INFINITY, changes: instance.generation });
  const replica = replicaRef({ app, instance }, slot);
  const start = () => announced(startTask(`Restore checkpoint ${name}`, "checkpoint.restore", { ...request, agreed: reading.data?.terms }));
  return html`
    <${Question} title="Restore checkpoint ${name}?" label="Restore" typeName=${instance.name} whyNot=${whyNoPlan(reading)} start=${start}
      command=${form("checkpoint", "restore", replica, name, scope ? `--${scope}` : undefined)} onClose=${onClose}>
      <${ScopeField} scope=${scope} onChange=${setScope} />
      ${whenRead(reading, "the plan", ({ plan }) => html`<${PlanLines} plan=${plan} />`)}
    <//>
  `;
}

/** @param {import("./shared.js").TabProps & { checkpoint: Checkpoint }} props */
function RowActions(props) {
  const { name, slot } = props.checkpoint;
  const replica = replicaRef(props, slot);
  const remove = form("checkpoint", "rm", replica, name);
  const askDelete = (/** @type {() => void} */ close) => html`
    <${PlannedQuestion} route="checkpoint.plan-delete" input=${{ app: props.app, name, slot }}
      title="Delete checkpoint ${name}?" label="Delete" tone="danger" command=${remove} typeName=${name} onClose=${close}
      start=${() => announced(startTask(`Delete checkpoint ${name}`, "checkpoint.delete", { app: props.app, name, slot }))} />
  `;
  return html`
    <${Ask} needs="volumes" label="Restore" compact command=${form("checkpoint", "restore", replica, name)}
      ask=${(/** @type {() => void} */ close) => html`<${Restore} ...${props} onClose=${close} />`} />
    <${Ask} needs="volumes" label="Delete" tone="danger" compact command=${remove} ask=${askDelete} />
  `;
}

const checkpointID = (/** @type {Go.client.NodeDisk} */ d) => `${d.slot} ${d.name}`;

/** @param {import("./shared.js").TabProps & { checkpoints: Go.client.NodeDisk[], isPartial: boolean }} props */
export function Checkpoints({ app, instance, checkpoints, isPartial }) {
  const rows = [...Map.groupBy(checkpoints, checkpointID).values()]
    .map((same) => ({ ...same[0], nodes: same.map((d) => d.node) }))
    .sort((a, b) => Date.parse(b.since ?? "") - Date.parse(a.since ?? ""));
  const create = html`<${Ask} needs="volumes" label="Create checkpoint" tone="primary" compact command=${form("checkpoint", "create", app)}
    ask=${(/** @type {() => void} */ close) => html`<${Create} app=${app} instance=${instance} onClose=${close} />`} />`;
  const list = table({
    label: "checkpoints",
    rows,
    id: checkpointID,
    search: (d) => `${d.name} ${d.reason}`,
    first: 10,
    columns: [
      { title: "Checkpoint", cell: (d) => html`<strong>${d.name}</strong><small>${d.reason}</small>` },
      { title: "Made", cell: (d) => html`<${Time} time=${d.since} />` },
      { title: "Has", cell: (d) => (!d.disk_bytes ? "volumes" : d.size_bytes ? "volumes and disk" : "disk") },
      {
        title: "Stored on",
        cell: (d) => html`<${NodeLinks} nodes=${d.nodes} />${instance.desired.replicas > 1 && html`<small>replica ${d.slot}</small>`}`,
      },
      { title: "Size", kind: "number", cell: (d) => bytes(d.used_bytes) },
      { title: "Actions", kind: "actions", cell: (d) => html`<${RowActions} app=${app} instance=${instance} checkpoint=${d} />` },
    ],
  });
  const none = isPartial
    ? html`<p class="dim">Its checkpoints are unknown while a node does not answer.</p>`
    : html`<${Empty} title="No checkpoints yet" icon="history"><p>Create one before a risky change. You can then return to the data of that moment.</p><//>`;
  return html`
    <${Card} title="Checkpoints" command=${form("checkpoint", "ls", app)} tools=${create}>
      ${rows.length > 0 ? list : none}
    <//>
  `;
}
