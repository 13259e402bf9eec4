// The third step: the plan is applied, until the apps are ready or have failed.
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { useSignal } from "../../core/signal.js";
import { showInTray } from "../../core/tasks.js";
import { CommandButton } from "../../ui/action.js";
import { Icon } from "../../ui/icon.js";
import { AppBadge, Card, SiteLink } from "../../ui/parts.js";
import { Progress } from "../../ui/progress.js";
import { whenRead } from "../../ui/states.js";
import { makePlan, startOver } from "./deployment.js";
import { verbOf } from "./options.js";
import { Back } from "./plan.js";

/** The code of the error that says that nothing was signed, because the plan is out of date. */
const stalePlan = "stale-plan";

/** @param {{ app: Go.overview.App }} props */
function AppState({ app }) {
  return html`
    <li class="row">
      <a href=${to("apps", app.name)}><strong>${app.name}</strong></a>
      <${AppBadge} status=${app.status} stopped=${app.stopped} undone=${app.undone} down=${app.down} />
      ${!app.stopped && html`<span class="dim">${app.ready} of ${app.wanted} ready</span>`}
      ${app.urls.map((url) => html`<${SiteLink} url=${url} />`)}
    </li>
  `;
}

/** @param {{ app: string }} props */
function LastLines({ app }) {
  const lines = useRead("deploy.last-lines", { app }, { everyMs: Number.POSITIVE_INFINITY, live: false });
  const show = (/** @type {string[]} */ texts) =>
    texts.length === 0
      ? html`<p class="dim">It has written nothing.</p>`
      : html`<div class="output" tabindex="0" role="group" aria-label="Output of ${app}"><pre>${texts.join("\n")}</pre></div>`;
  return html`<${Card} title="Last output of ${app}" command=${form("logs", app, "--tail", 20)}>${whenRead(lines, "the log", show)}<//>`;
}

/** @param {import("./plan.js").Props & { attempt: Required<import("./deployment.js").Attempt>, name: string }} props */
export function ProgressStep({ deployment, draft, attempt: { plan, applying, command }, name }) {
  const { status, error } = useSignal(applying.state);
  const isStale = error?.code === stalePlan;
  const apps = useSwarm().apps.filter((app) => !isStale && !app.owner && plan.apps.some((planned) => planned.name === app.name));
  const isDown = verbOf(draft) === "down";
  const titles = isDown
    ? { running: `Taking ${plan.name} down`, done: `${plan.name} is down`, failed: `Taking ${plan.name} down has failed` }
    : { running: `Deploying ${plan.name}`, done: `${plan.name} is ready`, failed: `The deployment of ${plan.name} has failed` };
  const another = () => {
    if (status === "running") showInTray(applying);
    startOver(deployment, name);
  };
  const failing = status === "failed" && !isDown ? apps.filter((app) => app.status !== "SUCCESS" && app.replicas.length > 0) : [];
  return html`
    <section class="card deploy-result ${{ running: "info", done: "good", failed: "bad" }[status]}">
      <header role="status">
        ${status === "running" ? html`<span class="spinner" />` : html`<${Icon} name=${status === "done" ? "check" : "alert"} />`}
        <h2>${isStale ? "The plan is out of date, so nothing was changed" : titles[status]}</h2>
      </header>
      ${apps.length > 0 && html`<ul>${apps.map((app) => html`<${AppState} key=${app.id} app=${app} />`)}</ul>`}
      <${Progress} task=${applying} />
      ${status === "running" && html`<small>You can leave this page or close the tab. The work goes on while form ui runs.</small>`}
    </section>
    ${failing.map((app) => html`<${LastLines} key=${app.id} app=${app.name} />`)}
    <div class="deploy-next">
      ${status === "done" && apps.length === 1 && !isDown && html`<a class="button primary" href=${to("apps", apps[0]?.name ?? "")}>Open ${apps[0]?.name}</a>`}
      ${status === "failed" ? html`<${Back} deployment=${deployment} />` : html`<button type="button" onClick=${another}>Deploy something else</button>`}
      ${
        status === "failed" &&
        html`<${CommandButton} needs="deploy" label="Plan again" tone=${isStale ? "primary" : undefined} command=${command} onClick=${() => makePlan(deployment, command)} />`
      }
    </div>
  `;
}
