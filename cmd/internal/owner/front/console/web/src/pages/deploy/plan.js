// The second step: what would change. Nothing is signed yet.
import { useState } from "preact/hooks";
import { short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useSignal } from "../../core/signal.js";
import { CommandButton } from "../../ui/action.js";
import { Remedy } from "../../ui/command.js";
import { Field } from "../../ui/fields.js";
import { Badge, Card, NodeLink } from "../../ui/parts.js";
import { Progress } from "../../ui/progress.js";
import { Empty, Notice } from "../../ui/states.js";
import { applyPlan, edit, makePlan } from "./deployment.js";
import { verbOf } from "./options.js";

/** @typedef {{ deployment: import("./deployment.js").Deployment, draft: import("./options.js").Draft, attempt: import("./deployment.js").Attempt }} Props */

/** @type {Record<string, [import("../../ui/parts.js").Tone, string]>} */
const actions = {
  created: ["good", "new"],
  updated: ["info", "update"],
  started: ["good", "start"],
  restarted: ["info", "restart"],
  unchanged: ["dim", "no change"],
  skipped: ["dim", "skip"],
  stopped: ["warn", "stop, and keep its data"],
  deleted: ["bad", "delete"],
};

/** @type {Record<string, (value: string) => string>} by the name of a setting */
const abbreviations = {
  Pack: short,
  Image: (name) => name.replace(/^docker\.io\/(library\/)?/, "").replace(/@sha256:(\w{8})\w+$/, "@$1…"),
};

/** @param {{ setting: Go.deploying.Setting, isNew: boolean }} props */
function Setting({ setting: { name, before, after }, isNew }) {
  const show = (/** @type {string} */ value) =>
    name in abbreviations ? html`<span title=${value}>${abbreviations[name]?.(value)}</span>` : value;
  const changed = !isNew && before !== after;
  const change = html`${before && html`<del>${show(before)}</del> → `}<ins>${after ? show(after) : "none"}</ins>`;
  return html`<div class=${changed ? "changed" : ""}><dt>${name}</dt><dd class="lines">${changed ? change : show(after)}</dd></div>`;
}

/** @type {Record<string, string>} by the kind of a reader */
const parties = {
  owner: "The owner",
  "any-node": "Any node",
  anybody: "Anybody",
  members: "Members",
  "ssh-key": "An SSH key",
  backups: "The place of the backups",
};

/** @param {{ reader: Go.readers.Reader }} props */
function Reader({ reader: { kind, key, name, why } }) {
  const who = parties[kind] ?? (name || short(key ?? kind));
  return html`<li><strong title=${name}>${kind === "node" && key ? html`<${NodeLink} node=${key} />` : who}</strong><small>${why}</small></li>`;
}

const maxReaders = 8;

/** @param {{ app: Go.deploying.App }} props */
function AppPlan({ app: { name, action, settings, readers = [], urls } }) {
  const [tone, title] = actions[action] ?? ["dim", action];
  const list = (/** @type {Go.readers.Reader[]} */ some) => html`<ul>${some.map((r) => html`<${Reader} reader=${r} />`)}</ul>`;
  const others = readers.slice(maxReaders);
  return html`
    <${Card} title=${name} tools=${html`<${Badge} tone=${tone}>${title}<//>`}>
      ${
        settings &&
        html`
          <div class="deploy-plan">
            <dl>${settings.map((s) => html`<${Setting} setting=${s} isNew=${action === "created"} />`)}</dl>
            <div>
              ${urls && html`<h3>Public at</h3><ul>${urls.map((url) => html`<li><code>${url}</code></li>`)}</ul>`}
              <h3>Who can read it</h3>
              ${list(readers.slice(0, maxReaders))}
              ${others.length > 0 && html`<details><summary>${others.length} more</summary>${list(others)}</details>`}
            </div>
          </div>`
      }
    <//>
  `;
}

/** @param {{ tone: "warn" | "info", lines: import("../../core/tasks.js").Line[] }} props */
function Remarks({ tone, lines }) {
  const show = (/** @type {import("../../core/tasks.js").Line} */ { text, lead = text, hints = [] }) => {
    return html`<p class="lines">${lead}</p>${hints.length > 0 && html`<ul class="remedies">${hints.map((hint) => html`<${Remedy} ...${hint} />`)}</ul>`}`;
  };
  return lines.length > 0 && html`<${Notice} tone=${tone}>${[...new Map(lines.map((line) => [line.text, line])).values()].map(show)}<//>`;
}

/** @param {{ deployment: import("./deployment.js").Deployment }} props */
export function Back({ deployment }) {
  return html`<button type="button" onClick=${() => edit(deployment)}>Change the options</button>`;
}

/** @param {Props & { plan: Go.deploying.Plan }} props */
function Plan({ deployment, draft, attempt, plan }) {
  const [typed, setTyped] = useState("");
  const { lines } = attempt.planning.state.value;
  const blocked = typed.trim() !== plan.confirm;
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (!blocked) applyPlan(deployment, typed.trim());
  };
  const losses = plan.apps.flatMap((app) => app.losses ?? []);
  const warnings = lines.filter((line) => line.kind === "warning");
  const isHarmless = losses.length + warnings.length === 0 && plan.apps.some((app) => app.action !== "created");
  const notes = lines.filter((line) => line.kind === "note");
  return html`
    ${losses.length > 0 && html`<${Notice} tone="bad"><strong>This plan loses data</strong>${losses.map((loss) => html`<p>${loss}</p>`)}<//>`}
    <${Remarks} tone="warn" lines=${warnings} />
    ${isHarmless && html`<${Notice} tone="good"><p>This plan loses no data.</p><//>`}
    ${plan.apps.map((app) => html`<${AppPlan} key=${app.name} app=${app} />`)}
    ${plan.apps.length === 0 && html`<${Empty} title="There is nothing to do"><p>Check the file and the project's name.</p><//>`}
    ${notes.length > 0 && html`<div class="deploy-notes"><${Remarks} tone="info" lines=${notes} /></div>`}
    <form class="stack" onSubmit=${submit}>
      ${plan.confirm && html`<div class="deploy-fields"><${Field} label="Type ${plan.confirm} to confirm" value=${typed} onChange=${setTyped} /></div>`}
      <div class="deploy-next">
        <${Back} deployment=${deployment} />
        <${CommandButton} needs="deploy" label="${verbOf(draft) === "down" ? "Take down" : "Deploy"} ${plan.name}" tone=${plan.confirm ? "danger" : "primary"}
          command=${attempt.command} whyNot=${plan.apps.length === 0 ? "There is nothing to do" : blocked && `Type ${plan.confirm} first`} />
      </div>
    </form>
  `;
}

/** @param {Props} props */
function BuilderQuestion({ deployment, attempt: { command } }) {
  return html`
    <${Card} title="A node must build this">
      <p>
        This machine cannot build the source. To make the plan, the console signs a temporary builder on a node that you trust, and
        sends it the source. Your app does not change until you accept the plan.
      </p>
    <//>
    <div class="deploy-next">
      <${Back} deployment=${deployment} />
      <${CommandButton} label="Build on a node" tone="primary" command=${command} onClick=${() => makePlan(deployment, command, true)} />
    </div>
  `;
}

/** @param {Props} props */
export function PlanStep(props) {
  const { deployment, attempt } = props;
  const failed = useSignal(attempt.planning.state).status === "failed";
  if (attempt.plan?.needs_builder) return html`<${BuilderQuestion} ...${props} />`;
  if (attempt.plan) return html`<${Plan} key=${attempt.plan.id} ...${props} plan=${attempt.plan} />`;
  return html`
    <${Card} title=${failed ? "No plan could be made" : "Making the plan"} tools=${!failed && html`<span class="spinner" />`}>
      <${Progress} task=${attempt.planning} />
    <//>
    <div class="deploy-next">
      <${Back} deployment=${deployment} />
      ${failed && html`<${CommandButton} needs="deploy" label="Plan again" command=${attempt.command} onClick=${() => makePlan(deployment, attempt.command)} />`}
    </div>
  `;
}
