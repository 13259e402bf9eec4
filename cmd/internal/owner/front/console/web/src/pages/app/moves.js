// The dialogs that bring a replica to another node.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Question } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { PlanLines, PlannedQuestion, whyNoPlan } from "../../ui/plan.js";
import { whenRead } from "../../ui/states.js";
import { waitFlags } from "./words.js";

/** @typedef {{ app: string, status: Go.app.Status, slot: number, close: () => void }} Props */

const once = { everyMs: Number.POSITIVE_INFINITY, live: false };

/** @type {(app: string, slot: number, to?: string) => string} */
export const moveCommand = (app, slot, to) => form("move", `${app}/${slot}`, ...(to ? ["--to", to] : []), ...waitFlags);

/** @type {(app: string, slot: number, acceptLoss?: boolean) => string} */
export const takeoverCommand = (app, slot, acceptLoss) => form("takeover", `${app}/${slot}`, !!acceptLoss && "--accept-loss");

/** @param {Props} props */
export function MoveQuestion({ app, status: { instance }, slot, close }) {
  const [to, setTo] = useState("");
  const [taken] = useState(instance.replicas.map((r) => r.node));
  const { data, error } = useRead("app.explain", { app }, once);
  const nodes = data?.eligible?.filter((n) => n.live !== "dead" && !taken.includes(n.node)) ?? [];
  const name = `${instance.name}/${slot}`;
  return html`
    <${PlannedQuestion} route="app.plan-move" input=${{ app, slot, to }}
      title="Move ${name}" label="Move" command=${moveCommand(app, slot, to)} onClose=${close}
      typeIfWarned=${instance.name} start=${() => startTask(`Move ${name}`, "app.move", { app, slot, to })}>
      <${Field} label="To" value=${to} onChange=${setTo} help=${error && `The nodes cannot be listed: ${error.message}`}
        options=${[["", "The node that the swarm chooses"], ...nodes.map((n) => [n.node, nodeName(n.node)])]} />
    <//>
  `;
}

/** @param {Props} props */
export function TakeoverQuestion({ app, status: { instance }, slot, close }) {
  const [accept_loss, setAcceptLoss] = useState(false);
  const reading = useRead("app.takeover-plan", { app, slot, accept_loss }, once);
  const plan = reading.error ? undefined : reading.data;
  const name = `${instance.name}/${slot}`;
  const mayLackWrites = accept_loss || instance.protection?.some((p) => p.slot === slot && p.needs_accept_loss) || !!reading.error;
  const show = (/** @type {Go.app.TakeoverPlan} */ { to, automatic, plan }) =>
    automatic ? html`<p>${nodeName(to)} has taken over by itself.</p>` : html`<${PlanLines} plan=${plan} />`;
  return html`
    <${Question} title="Take ${name} over?" label="Take over" tone="danger" command=${takeoverCommand(app, slot, accept_loss)}
      typeName=${instance.name} whyNot=${whyNoPlan(reading)} onClose=${close}
      start=${() => startTask(`Take ${name} over`, "app.takeover", { app, slot, accept_loss, from: plan?.from, to: plan?.to })}>
      <p>Make sure that ${plan ? nodeName(plan.from) : "its node"} is really down. A node that is only cut off may still run the replica.</p>
      ${whenRead(reading, "the plan", show)}
      ${mayLackWrites && html`<${Check} label="Also use a copy that may lack confirmed writes" checked=${accept_loss} onChange=${setAcceptLoss} />`}
    <//>
  `;
}
