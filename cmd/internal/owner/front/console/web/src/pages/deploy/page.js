// The page that deploys, in three steps: source, plan and progress.
import { useLayoutEffect, useRef } from "preact/hooks";
import { html } from "../../core/html.js";
import { useSwarm } from "../../core/live.js";
import { session } from "../../core/session.js";
import { useSignal } from "../../core/signal.js";
import { dismiss, showInTray } from "../../core/tasks.js";
import { Command } from "../../ui/command.js";
import { Icon } from "../../ui/icon.js";
import { PageHead } from "../../ui/parts.js";
import { ButtonsApp } from "../../ui/rights.js";
import { Notice } from "../../ui/states.js";
import { deploymentOf, forgetIfEnded } from "./deployment.js";
import { PlanStep } from "./plan.js";
import { ProgressStep } from "./progress.js";
import { SourceStep } from "./source.js";

const steps = ["Source", "Plan", "Progress"];

/** @param {{ current: number }} props */
function Steps({ current }) {
  return html`
    <ol class="deploy-steps" aria-label="Steps">
      ${steps.map(
        (title, n) => html`
          <li aria-current=${n === current ? "step" : undefined} class=${n < current ? "past" : ""}>
            <span>${n < current ? html`<${Icon} name="check" />` : n + 1}</span>${title}
          </li>`,
      )}
    </ol>
  `;
}

/**
 * Shows a running deployment in the tray while the user is on another page.
 * @param {import("./deployment.js").Deployment} deployment
 * @param {string} name
 */
function useTrayWhileAway(deployment, name) {
  useLayoutEffect(() => {
    forgetIfEnded(deployment, name); // the tray has shown its end
    const running = deployment.value.attempt?.applying;
    if (running) dismiss(running);
    return () => {
      const task = deployment.value.attempt?.applying;
      if (task?.state.value.status === "running") showInTray(task);
      forgetIfEnded(deployment, name);
    };
  }, [deployment]);
}

/** @param {{ app?: string }} props with app, the page makes a new release of it */
export function DeployPage({ app = "" }) {
  const swarm = useSwarm();
  const present = swarm.apps.find((a) => a.id === app || (a.name === app && !a.owner));
  const name = present?.name ?? app;
  const deployment = deploymentOf(name);
  const { draft, attempt } = useSignal(deployment);
  useTrayWhileAway(deployment, name);
  const current = attempt?.applying ? 2 : attempt ? 1 : 0;
  const [body, shown] = [useRef(/** @type {HTMLElement | null} */ (null)), useRef(current)];
  useLayoutEffect(() => {
    if (shown.current === current) return;
    shown.current = current;
    body.current?.focus({ preventScroll: true }); // the button that had the focus is gone
    scrollTo(0, 0);
  }, [current]);
  const target = draft.kind !== "compose" && draft.values["app name"]?.trim(); // otherwise the source names it
  const about = name
    ? "An empty option keeps its present value. You see the plan before anything changes."
    : "You see the plan before anything changes.";
  return html`
    <div class="deploy stack">
      <${PageHead} title=${name ? `New release of ${name}` : "Deploy"} about=${about}><${Steps} current=${current} /><//>
      ${session.readOnly && html`<${Notice} tone="info"><p>This console is read-only. To deploy, run the command below, or start another console.</p><${Command} text="form ui" /><//>`}
      ${swarm.caller.keyless && html`<${Notice} tone="warn"><p>You have no key to sign with. Make one, and start the console again.</p><${Command} text="form kit init" /><//>`}
      ${present?.owner && html`<${Notice} tone="warn"><p>This app has another owner. You would deploy an app of your own with the same name.</p><//>`}
      <div class="stack deploy-step" ref=${body} tabindex="-1"><${ButtonsApp.Provider} value=${target ? { name: target } : undefined}>
        ${current === 0 && html`<${SourceStep} deployment=${deployment} draft=${draft} app=${present && !present.owner ? present.id : undefined} />`}
        ${current === 1 && html`<${PlanStep} deployment=${deployment} draft=${draft} attempt=${attempt} />`}
        ${current === 2 && html`<${ProgressStep} deployment=${deployment} draft=${draft} attempt=${attempt} name=${name} />`}
      <//></div>
    </div>
  `;
}
