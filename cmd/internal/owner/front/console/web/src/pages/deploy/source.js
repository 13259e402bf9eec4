// The first step: what to deploy, and with which options.
import { useState } from "preact/hooks";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { CommandButton } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { Icon } from "../../ui/icon.js";
import { Card } from "../../ui/parts.js";
import { Empty, whenRead } from "../../ui/states.js";
import { edit, makePlan } from "./deployment.js";
import { commandOf, optionsOf } from "./options.js";
import { Present } from "./present.js";

/** @typedef {import("./options.js").Draft} Draft */
/** @typedef {{ draft: Draft, change: (change: Partial<Draft>) => void }} Editing */

/** @type {[import("./options.js").Kind, string, string][]} */
const kinds = [
  ["image", "Container image", "From a registry or a file"],
  ["folder", "Folder", "Formfile or Dockerfile"],
  ["compose", "Compose file", "Several services"],
  ["cid", "Pack", "Built before, by its CID"],
];

/** @type {Record<import("./options.js").Kind, string>} */
const missingSources = {
  image: "Enter an image first",
  folder: "Choose a Formfile or a Dockerfile first",
  compose: "Choose a compose file first",
  cid: "Enter a CID first",
};

/** @param {Editing} props */
function Kinds({ draft, change }) {
  return html`
    <div class="deploy-kinds" role="radiogroup" aria-label="Kind of source">
      ${kinds.map(
        ([kind, title, about]) => html`
          <label>
            <input type="radio" name="kind" aria-label=${title} checked=${draft.kind === kind} onClick=${() => change({ kind })} />
            <strong>${title}</strong><small>${about}</small>
          </label>`,
      )}
    </div>
  `;
}

/** @param {Editing & { found: Go.deploying.Sources }} props */
function FileChoice({ draft, change, found }) {
  const isProject = draft.kind === "compose";
  const [what, files] = isProject ? ["compose file", found.projects] : ["Formfile or Dockerfile", found.builds];
  if (files.length === 0) {
    return html`
      <${Empty} title="No ${what} was found" icon="deploy">
        <p>The console looks below <code>${found.folder}</code>. Put your project there, or run <code>form ui</code> in its folder.</p>
      <//>`;
  }
  const limit = found.partial ? " The list may be incomplete; if a file is missing, run form ui in its folder." : "";
  return html`
    <div class="fields">
      <${Field} label="File" value=${draft.sources[draft.kind] ?? ""} required help="Below ${found.folder}.${limit}"
        options=${[["", "Choose a file"], ...files.map((file) => [file.path, file.path])]}
        onChange=${(/** @type {string} */ path) => change({ sources: { ...draft.sources, [draft.kind]: path } })} />
      ${
        isProject &&
        html`<${Field} label="Action" value=${draft.down ? "down" : "up"} onChange=${(/** @type {string} */ verb) => change({ down: verb === "down" })}
          options=${[["up", "Run its services"], ["down", "Take its services down"]]} />`
      }
    </div>
  `;
}

/** @param {Editing & { imageFiles?: string[] }} props */
function TypedSource({ draft, change, imageFiles = [] }) {
  const [label, help] =
    draft.kind === "image"
      ? ["Image", `Such as nginx:1.27, or a file below the console's folder, such as ${imageFiles[0] ?? "./web.tar"}`]
      : ["CID", "Of a pack on this machine or in the swarm"];
  return html`<${Field} label=${label} help=${help} required value=${draft.sources[draft.kind] ?? ""} list="image-files"
    onChange=${(/** @type {string} */ text) => change({ sources: { ...draft.sources, [draft.kind]: text } })} />
    <datalist id="image-files">${draft.kind === "image" && imageFiles.map((file) => html`<option>${file}</option>`)}</datalist>`;
}

/** @param {Editing & { options: ReturnType<typeof optionsOf>, isUpdate: boolean }} props an update keeps values, and takes no defaults */
function Options({ draft, change, options, isUpdate }) {
  const show = (/** @type {typeof options[number]} */ { key, kind, label, help, example, choices }) => {
    const value = draft.values[key] ?? "";
    const set = (/** @type {string} */ text) => change({ values: { ...draft.values, [key]: text } });
    if (kind === "switch")
      return html`<${Check} key=${key} label=${label} checked=${value !== ""} onChange=${(/** @type {boolean} */ on) => set(on ? "on" : "")} />`;
    return html`<${Field} key=${key} label=${label} help=${isUpdate ? help?.replace(/\s*Default: .*/, "") : help} placeholder=${example} options=${choices} rows=${kind === "lines" ? 2 : undefined}
      value=${value} onChange=${set} />`;
  };
  const switches = options.filter((o) => o.kind === "switch");
  return html`
    <div class="deploy-fields">${options.filter((o) => o.kind !== "switch").map(show)}</div>
    ${switches.length > 0 && html`<div class="deploy-switches">${switches.map(show)}</div>`}
  `;
}

let lastSecretID = 0;

/** @param {Editing} props */
function Secrets({ draft: { secrets }, change }) {
  const row = (/** @type {Draft["secrets"][number]} */ secret, /** @type {number} */ n) => {
    const set = (/** @type {Partial<Go.deploying.Secret>} */ part) =>
      change({ secrets: secrets.map((s) => (s === secret ? { ...s, ...part } : s)) });
    return html`
      <div class="deploy-secret" key=${secret.id}>
        <${Field} label="Secret ${n + 1}" placeholder="NAME" value=${secret.name} onChange=${(/** @type {string} */ name) => set({ name })} />
        <${Field} label="Value ${n + 1}" class="masked" rows=${1} value=${secret.value}
          onChange=${(/** @type {string} */ value) => set({ value })} />
        <${Check} label="Also as a variable" checked=${secret.env} onChange=${(/** @type {boolean} */ env) => set({ env })} />
        <button type="button" class="quiet" aria-label="Remove secret ${n + 1}" onClick=${() => change({ secrets: secrets.filter((s) => s !== secret) })}>
          <${Icon} name="cross" />
        </button>
      </div>`;
  };
  const add = () => change({ secrets: [...secrets, { id: ++lastSecretID, name: "", value: "", env: true }] });
  return html`
    ${secrets.map(row)}
    <div class="row">
      <button type="button" onClick=${add}><${Icon} name="lock" />Add a secret</button>
      <small>Encrypted for the app's hosts, and never shown again.</small>
    </div>
  `;
}

/** @param {{ deployment: import("./deployment.js").Deployment, draft: Draft, app?: string }} props app is the one that gets a new release */
export function SourceStep({ deployment, draft, app }) {
  // The form waits for the present source, which would otherwise land in a field while the user types.
  return html`
    ${app && html`<${Present} app=${app} deployment=${deployment} />`}
    ${(!app || draft.isFilled) && html`<${SourceForm} deployment=${deployment} draft=${draft} isUpdate=${!!app} />`}
  `;
}

/** @param {{ deployment: import("./deployment.js").Deployment, draft: Draft, isUpdate: boolean }} props */
function SourceForm({ deployment, draft, isUpdate }) {
  const editing = { draft, change: (/** @type {Partial<Draft>} */ change) => edit(deployment, change) };
  const found = useRead("deploy.sources", {}, { everyMs: 15_000, live: false });
  const isFile = draft.kind === "folder" || draft.kind === "compose";
  const text = draft.sources[draft.kind]?.trim() ?? "";
  const source = isFile ? found.data?.[draft.kind === "folder" ? "builds" : "projects"].find((file) => file.path === text) : text;
  const command = commandOf(draft, source || { image: "IMAGE", cid: "CID", folder: ".", compose: "" }[draft.kind]);
  const options = optionsOf(draft);
  const more = options.filter((o) => o.more);
  const [unfolded] = useState(more.some((o) => draft.values[o.key]));
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (source) makePlan(deployment, command);
  };
  return html`
    <form class="stack" onSubmit=${submit}>
      <${Card} title="Source">
        <${Kinds} ...${editing} />
        ${isFile ? whenRead(found, "the folder", (data) => html`<${FileChoice} ...${editing} found=${data} />`) : html`<${TypedSource} ...${editing} imageFiles=${found.data?.images} />`}
      <//>
      <${Card} title="Options">
        <${Options} ...${editing} isUpdate=${isUpdate} options=${options.filter((o) => !o.more)} />
        ${draft.kind !== "compose" && html`<${Secrets} ...${editing} />`}
        <details class="deploy-more" open=${unfolded}><summary>More options</summary><div class="stack"><${Options} ...${editing} isUpdate=${isUpdate} options=${more} /></div></details>
      <//>
      <div class="deploy-next">
        <${CommandButton} needs="deploy" label="Show the plan" tone="primary" command=${command} whyNot=${!source && missingSources[draft.kind]} />
      </div>
      ${isFile && !(draft.kind === "compose" && draft.down) && html`<small>To make the plan, this machine builds the source. The command runs in the console's folder.</small>`}
    </form>
  `;
}
