// Dialogs that show the plan of their verb. They have no sentence of their own about what the verb does.
import { useState } from "preact/hooks";
import { html } from "../core/html.js";
import { useRead } from "../core/live.js";
import { Question } from "./action.js";
import { Remedy } from "./command.js";
import { Notice, whenRead } from "./states.js";

/** @typedef {import("./action.js").QuestionProps} QuestionProps */

/** @param {{ plan: Go.planned.Plan }} props */
export function PlanLines({ plan: { notes, warnings } }) {
  /** @type {(tone: "info" | "warn", lines: Go.planned.Line[]) => unknown} */
  const show = (tone, lines) =>
    lines.length > 0 &&
    html`<${Notice} tone=${tone}>${lines.map(({ text, command, hints }) => {
      const steps = command ? [{ text: "", command }, ...hints] : hints;
      return html`
        <p class="lines">${text}</p>
        ${steps.length > 0 && html`<ul class="remedies">${steps.map((step) => html`<${Remedy} ...${step} />`)}</ul>`}
      `;
    })}<//>`;
  return html`${show("info", notes)}${show("warn", warnings)}`;
}

/** @param {{ reading: import("../core/live.js").Reading<Go.planned.Plan> }} props */
export function Plan({ reading }) {
  return whenRead(reading, "the plan", (plan) => html`<${PlanLines} plan=${plan} />`);
}

/**
 * Returns why a dialog's button must wait for its plan, or "".
 * @param {import("../core/live.js").Reading<unknown>} reading
 */
export function whyNoPlan({ data, error }) {
  if (error) return "No plan could be made";
  return data === undefined ? "The plan is not ready yet" : "";
}

/**
 * A Question that shows a plan below its fields, once these are complete.
 * @param {QuestionProps & { route: keyof Reads, input: any, typeIfWarned?: string, repeats?: boolean }} props typeIfWarned is the
 *   typeName of a plan with warnings; repeats is for a plan that asks only the connected node, and stays valid while the task runs
 */
export function PlannedQuestion({ route, input, typeIfWarned, repeats, children, ...question }) {
  const options = repeats ? { live: false } : { once: true };
  const reading = /** @type {import("../core/live.js").Reading<Go.planned.Plan>} */ (useRead(route, input, options));
  const typeName = question.typeName ?? (reading.data?.warnings.length ? typeIfWarned : undefined);
  return html`
    <${Question} ...${question} typeName=${typeName} whyNot=${question.whyNot || whyNoPlan(reading)}>
      ${children}
      ${!question.whyNot && html`<${Plan} reading=${reading} />`}
    <//>
  `;
}

/**
 * A Question for a plan that takes time: its first step has the fields, and its second one has the plan.
 * @param {QuestionProps & { startPlan: QuestionProps["start"] }} props
 */
export function TwoStepQuestion({ startPlan, children, ...question }) {
  const [plan, setPlan] = useState(/** @type {Go.planned.Plan | undefined} */ (undefined));
  if (plan) return html`<${Question} key="act" ...${question}><${PlanLines} plan=${plan} /><//>`;
  return html`<${Question} key="plan" ...${question} label="Show the plan" staysOpen start=${startPlan} onDone=${setPlan}>${children}<//>`;
}
