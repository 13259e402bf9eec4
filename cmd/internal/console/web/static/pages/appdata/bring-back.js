// The dialogs that restore a deleted app or a backup file.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Ask, Question } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { ScopeField } from "./restore.js";
import { announced, Effects, replicaRef } from "./shared.js";

const fileHelp = "Below the folder in which form ui runs.";
const openApp = (/** @type {Go.appdata.BroughtBack} */ { name }) => location.assign(to("apps", name));

/** @param {{ name: string, onClose: () => void }} props */
function DeletedQuestion({ name, onClose }) {
  const [app, setApp] = useState(name);
  return html`
    <${Question} title="Bring a deleted app back" label="Bring back" disabled=${!app} onClose=${onClose} onDone=${openApp}
      command=${form("restore", "--deleted", app || "NAME")} start=${() => announced(startTask(`Bring ${app} back`, "restore.deleted", { app }))}>
      <p>The nodes keep the volumes of a deleted app for up to seven days. It returns with these, its pack and its hosts.
        You then set its variables, secrets, domains, jobs and backups again.</p>
      <${Field} label="Name of the deleted app" value=${app} onChange=${setApp} />
    <//>
  `;
}

/** @param {{ onClose: () => void }} props */
function NewFromFile({ onClose }) {
  const [[file, setFile], [name, setName]] = [useState(""), useState("")];
  return html`
    <${Question} title="Make an app from a backup" label="Restore" disabled=${!file} onClose=${onClose} onDone=${openApp}
      command=${form("restore", file || "FILE", ...(name ? ["--name", name] : []), "--new")}
      start=${() => announced(startTask(`Restore ${file}`, "restore.file", { file, name }))}>
      <p>The app gets the backup's data, pack, settings and secrets. No present app loses data.</p>
      <${Field} label="File" value=${file} onChange=${setFile} help=${fileHelp} />
      <${Field} label="Name" value=${name} onChange=${setName} placeholder="as in the backup" />
    <//>
  `;
}

/** @param {{ name?: string }} props name is that of an app which is missing */
export function BringBack({ name = "" }) {
  return html`
    <${Ask} compact label="Bring a deleted app back" command=${form("restore", "--deleted", name || "NAME")}
      ask=${(/** @type {() => void} */ close) => html`<${DeletedQuestion} name=${name} onClose=${close} />`} />
    <${Ask} compact label="Restore a file" command=${form("restore", "FILE", "--new")}
      ask=${(/** @type {() => void} */ close) => html`<${NewFromFile} onClose=${close} />`} />
  `;
}

/** @type {Record<string, string>} by scope */
const diskEffects = {
  "": "It gets the content of the backup too, unless a release has changed the files since.",
  "volumes-only": "It stays as it is.",
  "with-pack": "It gets the content of the backup too.",
};

/** @type {Record<string, string>} by scope */
const releaseEffects = {
  "": "It stays, unless only commits have changed it since the backup.",
  "volumes-only": "It stays.",
  "with-pack": "It goes back to the one on which the backup was made.",
};

/** @param {import("./shared.js").DialogProps} props */
export function ReplaceFromFile({ instance, onClose }) {
  const [{ id }] = useState(instance); // the name may come to mean another instance while the dialog is open
  const [[file, setFile], [slot, setSlot], [scope, setScope]] = [useState(""), useState("0"), useState("")];
  const app = instance.runs_in ?? instance.name;
  const name = replicaRef({ app, instance }, Number(slot));
  const slots = Array.from({ length: instance.desired.replicas }, (_, n) => [String(n), `${app}/${n}`]);
  return html`
    <${Question} title="Replace the data of ${instance.name}?" label="Restore" disabled=${!file} typeName=${instance.name} onClose=${onClose}
      command=${form("restore", file || "FILE", "--name", name, scope ? `--${scope}` : undefined)}
      start=${() => announced(startTask(`Restore ${file}`, "restore.file", { file, name, scope, replaces: id }))}>
      <${Field} label="File" value=${file} onChange=${setFile} help=${fileHelp} />
      ${slots.length > 1 && html`<${Field} label="Replica" value=${slot} options=${slots} onChange=${setSlot} />`}
      <${ScopeField} scope=${scope} onChange=${setScope} />
      <${Effects} effects=${[
        ["Volumes", "They get the content of the backup, without what was written since."],
        ["Disk", diskEffects[scope]],
        ["Release", releaseEffects[scope]],
        ["Undo", `The present content becomes a new checkpoint. Then ${name} restarts.`],
      ]} />
    <//>
  `;
}
