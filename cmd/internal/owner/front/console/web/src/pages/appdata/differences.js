// The differences between two releases: their settings and their files.
import { useState } from "preact/hooks";
import { bytes, count, form, short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Field } from "../../ui/fields.js";
import { Badge, Card } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";

/** @param {Go.packer.FieldChange[]} fields */
function showSettings(fields) {
  if (fields.length === 0) return html`<p class="dim">The settings are the same.</p>`;
  return table({
    label: "settings that differ",
    rows: fields,
    id: (f) => f.field,
    columns: [
      { title: "Setting", cell: (f) => f.field },
      { title: "From", cell: (f) => html`<code class="changed bad">${f.from_text || "none"}</code>` },
      { title: "To", cell: (f) => html`<code class="changed good">${f.to_text || "none"}</code>` },
    ],
  });
}

/** @param {Go.packer.Diff} diff */
function showFiles({ files, layers_added: added, layers_removed: removed, layers_shared: shared }) {
  if (added.length + removed.length === 0 && !files?.list.length) return html`<p class="dim">Both have the same layers of files.</p>`;
  const size = (/** @type {Go.packer.ChangedLayer[]} */ layers) => bytes(layers.reduce((sum, l) => sum + l.size_bytes, 0));
  const list =
    files?.list.length &&
    table({
      label: "files that differ",
      rows: files.list,
      id: (f) => f.path,
      search: (f) => f.path,
      first: 12,
      columns: [
        { title: "File", cell: (f) => html`<code>${f.path}</code>` },
        {
          title: "Change",
          kind: "number",
          cell: ({ change }) => html`<${Badge} tone=${change === "added" ? "good" : change === "removed" ? "bad" : "info"}>${change}<//>`,
        },
      ],
    });
  return html`
    ${list || html`<p class="dim">${files ? "The files differ only in their times." : "The files can be compared on a machine that has both packs."}</p>`}
    <small>
      ${files && files.more > 0 && `${count(files.more, "more file")} not shown. `}
      ${count(added.length, "layer")} added (${size(added)}), ${removed.length} removed (${size(removed)}), ${shared} shared.
    </small>
  `;
}

/** @param {{ from: string, to: string }} props */
function Comparison({ from, to }) {
  const reading = useRead("releases.diff", { from, to }, { live: false, everyMs: Number.POSITIVE_INFINITY });
  return whenRead(reading, "both releases", (diff) =>
    diff.same ? html`<p class="dim">Choose two different releases.</p>` : html`${showSettings(diff.fields)}${showFiles(diff)}`,
  );
}

/** @param {{ releases: Go.rollback.Release[] }} props */
export function Differences({ releases }) {
  const [chosen, choose] = useState({ from: "", to: "" });
  const distinct = releases.filter((r, n) => releases.findIndex((o) => o.pack === r.pack) === n);
  if (distinct.length < 2) return null;
  const from = distinct.find((r) => r.pack === chosen.from) ?? distinct[1];
  const to = distinct.find((r) => r.pack === chosen.to) ?? distinct[0];
  const options = distinct.map((r) => [r.pack, `${short(r.pack)} (${r.state})`]);
  return html`
    <${Card} title="Differences" command=${from.is_stored && to.is_stored ? form("pack", "diff", from.pack, to.pack, "--files") : undefined}>
      <div class="fields compared">
        <${Field} label="From" value=${from.pack} options=${options} onChange=${(/** @type {string} */ pack) => choose({ ...chosen, from: pack })} />
        <${Field} label="To" value=${to.pack} options=${options} onChange=${(/** @type {string} */ pack) => choose({ ...chosen, to: pack })} />
      </div>
      <${Comparison} from=${from.pack} to=${to.pack} />
    <//>
  `;
}
