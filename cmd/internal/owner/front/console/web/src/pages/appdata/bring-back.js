// The dialogs that restore a deleted app or a backup file.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Ask, Question } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { PlanLines, TwoStepQuestion } from "../../ui/plan.js";
import { ScopeField } from "./restore.js";
import { announced, replicaRef } from "./shared.js";

const fileHelp = "Below the folder in which form ui runs.";
const noFile = "Enter a file first";
const openApp = (/** @type {Go.appdata.BroughtBack} */ { name }) => location.assign(to("apps", name));

/** @param {{ name: string, onClose: () => void }} props */
function DeletedQuestion({ name, onClose }) {
  const [app, setApp] = useState(name);
  return html`
    <${TwoStepQuestion} title="Bring a deleted app back" label="Bring back" whyNot=${!app && "Enter a name first"} onClose=${onClose} onDone=${openApp}
      startPlan=${() => startTask(`Look for ${app}`, "restore.plan-deleted", { app })}
      command=${form("restore", "--deleted", app || "NAME")} start=${() => announced(startTask(`Bring ${app} back`, "restore.deleted", { app }))}>
      <${Field} label="Name of the deleted app" value=${app} onChange=${setApp} />
    <//>
  `;
}

/** @param {{ onClose: () => void }} props */
function NewFromFile({ onClose }) {
  const [[file, setFile], [name, setName]] = [useState(""), useState("")];
  return html`
    <${TwoStepQuestion} title="Make an app from a backup" label="Restore" whyNot=${!file && noFile} onClose=${onClose} onDone=${openApp}
      startPlan=${() => startTask(`Read ${file}`, "restore.plan-new", { file, name })}
      command=${form("restore", file || "FILE", ...(name ? ["--name", name] : []), "--new")}
      start=${() => announced(startTask(`Restore ${file}`, "restore.file", { file, name }))}>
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

/**
 * Only the file tells whose data it has, so this dialog has two steps.
 * @param {import("./shared.js").DialogProps} props
 */
export function ReplaceFromFile({ instance, onClose }) {
  const [{ id }] = useState(instance); // the name may come to mean another instance while the dialog is open
  const [[file, setFile], [slot, setSlot], [scope, setScope]] = [useState(""), useState("0"), useState("")];
  const [plan, setPlan] = useState(/** @type {Go.appdata.RestorePlan | undefined} */ (undefined));
  const app = instance.runs_in ?? instance.name;
  const name = replicaRef({ app, instance }, Number(slot));
  const slots = Array.from({ length: instance.desired.replicas }, (_, n) => [String(n), `${app}/${n}`]);
  const request = { file, name, scope, replaces: id };
  const command = form("restore", file || "FILE", "--name", name, scope ? `--${scope}` : undefined);
  const shared = { title: `Replace the data of ${instance.name}?`, command, onClose };
  if (!plan) {
    return html`
      <${Question} key="plan" ...${shared} label="Show the plan" whyNot=${!file && noFile} staysOpen onDone=${setPlan}
        start=${() => startTask(`Read ${file}`, "restore.plan-file", request)}>
        <${Field} label="File" value=${file} onChange=${setFile} help=${fileHelp} />
        ${slots.length > 1 && html`<${Field} label="Replica" value=${slot} options=${slots} onChange=${setSlot} />`}
        <${ScopeField} scope=${scope} onChange=${setScope} />
      <//>
    `;
  }
  return html`
    <${Question} key="restore" ...${shared} label="Restore" typeName=${instance.name}
      start=${() => announced(startTask(`Restore ${file}`, "restore.file", { ...request, agreed: plan.terms }))}>
      <${PlanLines} plan=${plan.plan} />
    <//>
  `;
}
