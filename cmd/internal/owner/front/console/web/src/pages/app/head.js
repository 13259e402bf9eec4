// The head of an app's page, with the actions on the whole app.
import { useState } from "preact/hooks";
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Action, Ask, CommandButton, Question } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { AppBadge, Badge, PageHead } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { waitFlags } from "./words.js";

/** @typedef {{ app: string, status: Go.app.Status, close: () => void }} QuestionProps */

/** @param {QuestionProps} props */
function ScaleQuestion({ app, status: { instance }, close }) {
  const now = instance.desired.replicas;
  const [text, setText] = useState(String(now));
  const replicas = Number(text);
  const valid = Number.isInteger(replicas) && replicas >= 1;
  const [acceptsSplit, setAcceptsSplit] = useState(false);
  const maySplit = now === 1 && replicas > 1;
  const input = { app, replicas, separate_data: maySplit && acceptsSplit };
  const command = form("scale", app, valid ? replicas : now, input.separate_data && "--separate-data");
  return html`
    <${PlannedQuestion} route="app.plan-scale" input=${input} typeIfWarned=${instance.name} onClose=${close}
      title="Scale ${instance.name}" label="Scale" command=${command} whyNot=${!valid && "Enter a whole number from 1"}
      start=${() => startTask(`Scale ${instance.name} to ${replicas}`, "app.scale", input)}>
      <${Field} label="Replicas" type="number" min="1" max="64" value=${text} onChange=${setText} />
      ${maySplit && html`<${Check} label="Let each replica have its own data" checked=${acceptsSplit} onChange=${setAcceptsSplit} />`}
    <//>
  `;
}

/** @type {(instance: Go.api.Instance, lifetime: string) => string} */
const extendCommand = ({ name, runs_in }, lifetime) => form("update", runs_in ?? name, "--lifetime", lifetime, ...waitFlags);

/** @param {QuestionProps} props */
function ExtendQuestion({ status: { instance }, close }) {
  const [typed, setTyped] = useState("1h");
  const lifetime = typed.trim();
  return html`
    <${Question} title="Extend the lifetime of ${instance.name}" label="Extend" command=${extendCommand(instance, lifetime || "1h")}
      whyNot=${!lifetime && "Enter a lifetime first"} onClose=${close}
      start=${() => startTask(`Extend the lifetime of ${instance.name}`, "app.extend", { app: instance.id, lifetime })}>
      <${Field} label="Lifetime from now" value=${typed} onChange=${setTyped} help="Such as 90m or 7d. The word off ends the limit." />
    <//>
  `;
}

/** @param {{ app: string, status: Go.app.Status }} props */
const deleteCommand = ({ app, status: { services } }) => form("rm", ...(services.length > 1 ? services : [app]));

/** @param {QuestionProps} props */
function DeleteQuestion({ app, status, close }) {
  const [{ id, name }] = useState(status.instance); // the name may come to mean another instance while the dialog is open
  return html`
    <${PlannedQuestion} route="app.plan-delete" input=${{ app: id }} title="Delete ${name}?" label="Delete" tone="danger" typeName=${name}
      command=${deleteCommand({ app, status })} onClose=${close} start=${() => startTask(`Delete ${name}`, "app.delete", { app: id })} />
  `;
}

/** @param {{ status: Go.app.Status }} props */
function Badges({ status: { instance, undone, ready, down } }) {
  return html`
    <${AppBadge} status=${instance.status} stopped=${instance.desired.phase === "stopped"} undone=${!!undone && ready > 0} down=${down} />
    ${instance.simulated ? html`<${Badge} tone="bad">UNPROTECTED<//>` : instance.confidential && html`<${Badge} tone="info">confidential<//>`}
    ${instance.locked && html`<${Badge} tone="info">locked<//>`}
  `;
}

/** @param {{ app: string, status: Go.app.Status }} props */
export function Head({ app, status }) {
  const { name, desired, expired } = status.instance;
  const [isExtending, setExtending] = useState(false); // the dialog outlasts its button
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
      <${Action} needs="deploy" compact label="Restart" command=${form("restart", app, ...waitFlags)} whyNot=${stopped && "The app is stopped"}
        start=${() => startTask(`Restart ${name}`, "app.restart", { app })} />
      ${
        expired
          ? html`<${CommandButton} compact label="Extend…" command=${extendCommand(status.instance, "1h")} onClick=${() => setExtending(true)} />`
          : html`<${Action} needs="deploy" compact ...${power} />`
      }
      ${isExtending && html`<${ExtendQuestion} app=${app} status=${status} close=${() => setExtending(false)} />`}
      <${Ask} needs="deploy" compact label="Scale" command=${form("scale", app, desired.replicas + 1)}
        ask=${(/** @type {() => void} */ close) => html`<${ScaleQuestion} app=${app} status=${status} close=${close} />`} />
      <${Ask} compact label="Delete" tone="danger" command=${deleteCommand({ app, status })}
        ask=${(/** @type {() => void} */ close) => html`<${DeleteQuestion} app=${app} status=${status} close=${close} />`} />
      <a class="button primary" href=${to("deploy", app)}>Deploy</a>
    <//>
  `;
}
