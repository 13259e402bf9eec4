// The dialogs that admit, limit and remove a member.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Question } from "../../ui/action.js";
import { Field } from "../../ui/fields.js";
import { Plan, PlanLines, PlannedQuestion, whyNoPlan } from "../../ui/plan.js";
import { Notice, whenRead } from "../../ui/states.js";
import { flag, keyEnd } from "../nodes/parts.js";
import { LimitFields, limitFlags, limitsOf, makeLimits, noLimits, presentQuotaCommand, quotaText, sizeFlag } from "./limits.js";

/** @type {[string, string][]} */
const roles = [
  ["owner", "Owner"],
  ["operator", "Operator"],
];

/** @param {Go.api.Quota} quota */
function showNewQuota(quota) {
  const hasLimits = Object.values(quota).some(Boolean);
  return html`<${Notice} tone=${hasLimits ? "info" : "warn"}><p>This owner will have ${hasLimits && "at most "}${quotaText(quota)}.</p><//>`;
}

/** @param {{ member: Go.api.Member, close: () => void }} props */
export function AdmitAgainQuestion({ member, close }) {
  const { data, error } = useRead("members.earlier-quota", { key: member.key }, { once: true });
  if (!data && !error) return null;
  const problems = whenRead({ data, error }, "its earlier limits", ({ plan }) => html`<${PlanLines} plan=${plan} />`);
  return html`<${AdmitQuestion} member=${member} earlier=${limitsOf(data?.quota ?? {})} problems=${problems} close=${close} />`;
}

/** @param {{ member?: Go.api.Member, earlier?: Go.nodes.Limits, problems?: unknown, close: () => void }} props member is one that was removed */
export function AdmitQuestion({ member, earlier = noLimits, problems, close }) {
  const [typed, setTyped] = useState("");
  const [role, setRole] = useState("owner");
  const [limits, setLimits] = useState(earlier);
  const key = member?.key ?? typed.trim();
  const plan = useRead("members.plan-admission", { key, role, limits }, { live: false });
  // The command lifts each limit that it omits, so it names those that stay too.
  const planned = limitsOf(plan.data ?? {});
  const flags = limitFlags(makeLimits(({ name }) => limits[name].trim() || planned[name]));
  return html`
    <${Question} title=${member ? `Admit …${keyEnd(key)} again?` : "Admit a key"} label="Admit" whyNot=${key ? whyNoPlan(plan) : "Enter a peer ID first"} onClose=${close}
      command=${form("member", "add", plan.data ? key : "KEY", ...flag("role", role === "owner" ? "" : role), ...flags)}
      start=${() => startTask(`Admit …${keyEnd(key)}`, "members.admit", { key, role, limits })}>
      ${
        !member &&
        html`<${Field} label="Peer ID" value=${typed} onChange=${setTyped} help="form key show prints it on the owner's machine." />`
      }
      <${Field} label="Role" value=${role} onChange=${setRole} options=${roles} />
      <${LimitFields} legend="Quota" limits=${limits} onChange=${setLimits}
        help="An empty field changes no limit, and 0 lifts one." />
      ${problems}
      ${key && whenRead(plan, "its limits", showNewQuota)}
    <//>
  `;
}

/**
 * Returns the value of a flag: "" if the field is unchanged, and "0" if the user has emptied it.
 * @param {string} before
 * @param {string} now
 */
const changeOf = (before, now) => (now === before ? "" : now || "0");

/** @param {{ member: Go.api.Member, access: Go.nodes.Access, close: () => void }} props */
export function QuotaQuestion({ member, access, close }) {
  const { key, quota, uses, budget_bytes } = member;
  const before = limitsOf(quota);
  const [typed, setTyped] = useState(before);
  const [typedBudget, setBudget] = useState(sizeFlag(budget_bytes));
  const limits = makeLimits(({ name }) => changeOf(before[name], typed[name].trim()));
  const budget = changeOf(sizeFlag(budget_bytes), typedBudget.trim());
  const flags = [...limitFlags(limits), ...flag("max-state", budget)];
  const plan = useRead("members.plan-quota", { key, limits, budget }, { live: false });
  const stops = (plan.data?.warnings.length ?? 0) > 0;
  return html`
    <${Question} title="Quota of …${keyEnd(key)}" label=${stops ? "Lower and stop replicas" : "Save"} tone=${stops ? "danger" : "primary"}
      command=${flags.length > 0 ? form("member", "quota", key, ...flags) : presentQuotaCommand(member)}
      whyNot=${flags.length === 0 ? "Change a limit first" : whyNoPlan(plan)} onClose=${close}
      start=${() => startTask(`Change the quota of …${keyEnd(key)}`, "members.set-quota", { key, limits, budget, stop_replicas: stops })}>
      <p>This owner now has ${uses.instances ? quotaText(uses) : "no app"}.</p>
      <${LimitFields} legend="Limits" help="An empty field means no limit." limits=${typed} onChange=${setTyped} />
      ${access.public && html`<${Field} label="Budget of state" value=${typedBudget} onChange=${setBudget} help="Such as 256K. Without one, the member counts as invited." />`}
      ${(plan.data || plan.error) && html`<${Plan} reading=${plan} />`}
    <//>
  `;
}

/** @param {{ member: Go.api.Member, close: () => void }} props */
export function RemoveQuestion({ member: { key }, close }) {
  const who = useSwarm().caller.owner === key ? "yourself" : `…${keyEnd(key)}`;
  return html`
    <${PlannedQuestion} route="members.plan-removal" input=${{ key }} repeats
      title="Remove ${who} from the network?" label="Remove" tone="danger" typeName=${keyEnd(key)}
      command=${form("member", "rm", key)} onClose=${close}
      start=${() => startTask(`Remove …${keyEnd(key)}`, "members.remove", { key })} />
  `;
}
