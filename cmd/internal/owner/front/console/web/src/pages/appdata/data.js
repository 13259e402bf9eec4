// The data of an app: its checkpoints, backups, volumes and disks.
import { bytes, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Ask } from "../../ui/action.js";
import { Badge, Card, Meter, NodeLink, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { Backups } from "./backups.js";
import { Checkpoints } from "./checkpoints.js";
import { announced, SharedVM, ShortID, SilentNodes, whenAppChanges } from "./shared.js";

/** @typedef {import("./shared.js").TabProps} TabProps */
/** @typedef {Go.client.NodeDisk} Disk */

/** @type {Record<string, string>} */
const diskTitles = { volumes: "Volumes", "in use": "Disk", "unused volumes": "Volumes left behind" };

const diskID = (/** @type {Disk} */ d) => [d.node, d.slot, d.state, d.name].join(" ");

/** @param {TabProps} props */
function VolumePaths({ app, instance }) {
  const reading = useRead("data.volumes", { app }, { live: false, everyMs: Number.POSITIVE_INFINITY, changes: instance.pack });
  return whenRead(reading, "the volumes", (volumes) =>
    volumes.length === 0
      ? html`<p class="dim">This app has no volume. All files that it changes are on its disk.</p>`
      : html`<p class="row">
          ${volumes.map((v) => html`<span class="volume"><code>${v.path}</code><small>${bytes(v.bytes)}</small></span>`)}
          <span class="dim">The disk has all other changed files.</span>
        </p>`,
  );
}

/**
 * @param {Disk[]} disks
 * @param {boolean} isPartial a node has not answered
 */
function showDisksInUse(disks, isPartial) {
  if (disks.length === 0 && isPartial) return html`<p class="dim">Its disks are unknown while a node does not answer.</p>`;
  if (disks.length === 0) return html`<p class="dim">No node has a disk of this app yet. A replica creates one when it starts.</p>`;
  const use = (/** @type {Disk} */ d) =>
    d.used_bytes > 0
      ? html`<${Meter} label="Space used" used=${d.used_bytes} total=${d.size_bytes} text="${bytes(d.used_bytes)} of ${bytes(d.size_bytes)}" />`
      : bytes(d.size_bytes);
  return table({
    label: "volumes and disks",
    rows: disks,
    id: diskID,
    columns: [
      {
        title: "What",
        cell: (d) => html`${diskTitles[d.state] ?? d.state}${d.until && html`<small>deleted <${Time} time=${d.until} /></small>`}`,
      },
      { title: "Replica", cell: (d) => d.slot },
      { title: "Node", cell: (d) => html`<${NodeLink} node=${d.node} />` },
      { title: "Size", cell: use },
    ],
  });
}

/** @param {import("./shared.js").DialogProps & { disk: Disk, command: string }} props */
function RestoreDisk({ app, instance, disk: { name }, command, onClose }) {
  const request = { app, disk: name };
  const start = () => announced(startTask(`Restore disk ${name}`, "data.restore-disk", request));
  return html`
    <${PlannedQuestion} route="data.plan-disk" input=${request} title="Restore disk ${name}?" label="Restore disk" command=${command}
      typeName=${instance.name} start=${start} onClose=${onClose} />
  `;
}

/** @param {TabProps & { disks: Disk[] }} props */
function SetAside({ app, instance, disks }) {
  const restore = (/** @type {Disk} */ d) => {
    const command = form("disk", "restore", app, d.name, "--wait");
    const ask = (/** @type {() => void} */ close) =>
      html`<${RestoreDisk} app=${app} instance=${instance} disk=${d} command=${command} onClose=${close} />`;
    return html`<${Ask} needs="deploy" label="Restore disk" compact command=${command} ask=${ask} />`;
  };
  return html`
    <${Card} title="Disks set aside" command=${form("disk", "ls", app)}>
      ${table({
        label: "disks set aside",
        rows: disks,
        id: diskID,
        first: 5,
        columns: [
          { title: "Disk", cell: (d) => html`<code>${d.name}</code><small>${d.reason}</small>` },
          { title: "Release", cell: (d) => d.pack && html`<${ShortID} id=${d.pack} />` },
          { title: "Node", cell: (d) => html`<${NodeLink} node=${d.node} /><small>replica ${d.slot}</small>` },
          { title: "Set aside", cell: (d) => html`<${Time} time=${d.since} />` },
          { title: "Deleted", cell: (d) => html`<${Badge} tone="dim"><${Time} time=${d.until} /><//>` },
          { title: "Actions", kind: "actions", cell: restore },
        ],
      })}
    <//>
  `;
}

/** @param {TabProps} props */
export function DataTab(props) {
  const reading = useRead("data.disks", { app: props.app }, whenAppChanges(props.instance, 10_000));
  const show = (/** @type {Go.appdata.Disks} */ { disks, silent }) => {
    const isPartial = !!silent?.length;
    const aside = disks.filter((d) => d.state === "aside");
    return html`
      <${SilentNodes} nodes=${silent} />
      <${Checkpoints} ...${props} isPartial=${isPartial} checkpoints=${disks.filter((d) => d.state === "checkpoint")} />
      <${Backups} ...${props} />
      <${Card} title="Volumes and disks" command=${form("disk", "ls", props.app)}>
        <${VolumePaths} ...${props} />
        ${showDisksInUse(
          disks.filter((d) => d.state in diskTitles),
          isPartial,
        )}
      <//>
      ${aside.length > 0 && html`<${SetAside} ...${props} disks=${aside} />`}
    `;
  };
  return html`<${SharedVM} ...${props} />${whenRead(reading, "the app's data", show)}`;
}
