// A deployment from its form to its end. It is kept outside the page, so that the user can leave and return.
import { sessionState } from "../../core/session.js";
import { Signal } from "../../core/signal.js";
import { startTask } from "../../core/tasks.js";
import { flagsOf, secretsOf, verbOf } from "./options.js";

/**
 * @typedef {object} Attempt
 * @property {string} command
 * @property {import("../../core/tasks.js").Task<Go.deploying.Plan>} planning
 * @property {Go.deploying.Plan} [plan]
 * @property {import("../../core/tasks.js").Task} [applying]
 */

/** @typedef {import("./options.js").Draft} Draft */
/** @typedef {Signal<{ draft: Draft, attempt?: Attempt }>} Deployment */

/** @type {Map<string, Deployment>} by the app in the page's address, or "" */
const deployments = new Map();
sessionState.follow(() => deployments.clear()); // a locked console keeps no secret

/**
 * @param {string} name
 * @returns {Draft}
 */
const emptyDraft = (name) => ({ kind: "image", sources: {}, down: false, values: { "app name": name }, secrets: [] });

/**
 * @param {string} name
 * @returns {Deployment}
 */
export function deploymentOf(name) {
  const deployment = deployments.get(name) ?? new Signal({ draft: emptyDraft(name) });
  deployments.set(name, deployment);
  return deployment;
}

/**
 * @param {Deployment} deployment
 * @param {string} name
 */
export function startOver(deployment, name) {
  deployment.value = { draft: emptyDraft(name) };
}

/**
 * Forgets a deployment that has ended, because its result may no longer be true. After a failure, the form keeps its values.
 * @param {Deployment} deployment
 * @param {string} name
 */
export function forgetIfEnded(deployment, name) {
  const status = deployment.value.attempt?.applying?.state.value.status;
  if (status === "done") startOver(deployment, name);
  if (status === "failed") edit(deployment);
}

/**
 * Returns to the form, and changes it.
 * @param {Deployment} deployment
 * @param {Partial<Draft>} [change]
 */
export function edit(deployment, change) {
  deployment.value = { draft: { ...deployment.value.draft, ...change } };
}

/**
 * @param {Deployment} deployment
 * @param {string} command
 * @param {boolean} [onNode] a node may build
 */
export async function makePlan(deployment, command, onNode = false) {
  const { draft } = deployment.value;
  const input = { source: draft.sources[draft.kind]?.trim(), flags: flagsOf(draft), build_on_node: onNode };
  const verb = verbOf(draft);
  const planning =
    verb === "ship"
      ? startTask("", "deploy.plan-ship", { ...input, kind: draft.kind, secrets: secretsOf(draft) })
      : startTask("", `deploy.plan-${verb}`, input);
  deployment.value = { draft, attempt: { command, planning } };
  const plan = await planning.result;
  if (deployment.value.attempt?.planning === planning) deployment.value = { draft, attempt: { command, planning, plan } };
}

/**
 * @param {Deployment} deployment
 * @param {string} confirm what the user has typed
 */
export function applyPlan(deployment, confirm) {
  const { draft, attempt } = deployment.value;
  if (!attempt?.plan || attempt.applying) return;
  const title = `${verbOf(draft) === "down" ? "Take down" : "Deploy"} ${attempt.plan.name}`;
  deployment.value = { draft, attempt: { ...attempt, applying: startTask(title, "deploy.apply", { plan: attempt.plan.id, confirm }) } };
}
