// The head of an app's page, with the actions on the whole app.
import { useState } from "preact/hooks";
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Action, Ask, Question } from "../../ui/action.js";
import { Command } from "../../ui/command.js";
import { Field } from "../../ui/fields.js";
import { AppBadge, Badge, PageHead } from "../../ui/parts.js";
import { Notice } from "../../ui/states.js";
import { waitFlags } from "./words.js";

/** @typedef {{ app: string, status: Go.app.Status, close: () => void }} QuestionProps */

/** @param {QuestionProps} props */
function ScaleQuestion({ app, status: { instance, has_volumes, services }, close }) {
  const now = instance.desired.replicas;
  const [text, setText] = useState(String(now));
  const replicas = Number(text);
  const valid = Number.isInteger(replicas) && replicas >= 1;
  const fewer = valid && replicas < now;
  const ending = now - replicas === 1 ? `Replica ${replicas} ends` : `Replicas ${replicas} to ${now - 1} end`;
  return html`
    <${Question} title="Scale ${instance.name}" label="Scale" command=${form("scale", app, valid ? replicas : now)} disabled=${!valid}
      typeName=${fewer && has_volumes ? instance.name : undefined} onClose=${close}
      start=${() => startTask(`Scale ${instance.name} to ${replicas}`, "app.scale", { app, replicas })}>
      <${Field} label="Replicas" type="number" min="1" max="64" value=${text} onChange=${setText}
        help="Each replica needs its own node${has_volumes ? ", and has its own volumes. A new one starts with empty volumes" : ""}." />
      ${services.length > 1 && html`<p>This applies to ${services.join(", ")}, which share a VM.</p>`}
      ${
        fewer &&
        html`<${Notice} tone="warn"><p>${ending}, and the files that were written there leave the app.
          ${has_volumes && " The nodes set their volumes aside, for up to seven days."}</p><//>`
      }
    <//>
  `;
}

/** @param {{ app: string, status: Go.app.Status }} props */
const deleteCommand = ({ app, status: { services } }) => form("rm", ...(services.length > 1 ? services : [app]));

/** @param {QuestionProps} props */
function DeleteQuestion({ app, status, close }) {
  const [{ id, name, runs_in }] = useState(status.instance); // the name may come to mean another instance while the dialog is open
  const data = status.has_volumes
    ? html`<p>The nodes keep its volumes for up to seven days, and then erase them. Until then, this brings the app back with them:</p>
        <p><${Command} text=${form("restore", "--deleted", runs_in ?? name)} /></p>`
    : html`<p>It has no volumes, so <strong>every file that it has written is lost</strong>. You can deploy it again, with empty disks.</p>`;
  return html`
    <${Question} title="Delete ${name}?" label="Delete" tone="danger" command=${deleteCommand({ app, status })} typeName=${name}
      onClose=${close} start=${() => startTask(`Delete ${name}`, "app.delete", { app: id })}>
      <p>Its replicas stop, its URLs no longer answer, and its disks and logs are deleted.
        <strong>So are its variables, secrets, domains, jobs and schedule of backups.</strong> To keep a way back to all data, variables and secrets, first save a
        backup to a file, on the tab Data.</p>
      ${status.services.length > 1 && html`<${Notice} tone="warn"><p>This deletes ${status.services.join(", ")}, which share a VM.</p><//>`}
      ${data}
    <//>
  `;
}

/** @param {{ status: Go.app.Status }} props */
function Badges({ status: { instance, undone, ready } }) {
  return html`
    <${AppBadge} status=${instance.status} stopped=${instance.desired.phase === "stopped"} undone=${!!undone && ready > 0} />
    ${instance.simulated ? html`<${Badge} tone="bad">UNPROTECTED<//>` : instance.confidential && html`<${Badge} tone="info">confidential<//>`}
    ${instance.locked && html`<${Badge} tone="info">locked<//>`}
  `;
}

/** @param {{ app: string, status: Go.app.Status }} props */
export function Head({ app, status }) {
  const { name, desired } = status.instance;
  const stopped = desired.phase === "stopped";
  const others = status.services.filter((service) => service !== name);
  const about = [
    stopped ? `${count(status.wanted, "replica")}, stopped` : `${status.ready} of ${count(status.wanted, "replica")} ready`,
    others.length > 0 && `shares its VM with ${others.join(", ")}`,
  ];
  const power = stopped
    ? { label: "Start", command: form("start", app, ...waitFlags), start: () => startTask(`Start ${name}`, "app.start", { app }) }
    : { label: "Stop", command: form("stop", app), start: () => startTask(`Stop ${name}`, "app.stop", { app }) };
  return html`
    <${PageHead} title=${name} badge=${html`<${Badges} status=${status} />`} about=${about.filter(Boolean).join(" · ")}>
      <${Action} needs="deploy" compact label="Restart" command=${form("restart", app, ...waitFlags)} disabled=${stopped}
        start=${() => startTask(`Restart ${name}`, "app.restart", { app })} />
      <${Action} needs="deploy" compact ...${power} />
      <${Ask} needs="deploy" compact label="Scale" command=${form("scale", app, desired.replicas + 1)}
        ask=${(/** @type {() => void} */ close) => html`<${ScaleQuestion} app=${app} status=${status} close=${close} />`} />
      <${Ask} compact label="Delete" tone="danger" command=${deleteCommand({ app, status })}
        ask=${(/** @type {() => void} */ close) => html`<${DeleteQuestion} app=${app} status=${status} close=${close} />`} />
      <a class="button primary" href=${to("deploy", app)}>Deploy</a>
    <//>
  `;
}
