// Tickets: creating, listing and revoking them.
import { useState } from "preact/hooks";
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { CommandButton, Dialog, Question } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { Badge, Card, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { flag, Key, keyEnd, Steps, Tags } from "../nodes/parts.js";
import { LimitFields, limitFlags, noLimits, quotaText } from "./limits.js";

/** @typedef {Go.api.InviteInfo} Ticket */
/** @typedef {{ access: Go.nodes.Access, open: import("../nodes/parts.js").OpenDialog }} Props */

/** @type {[string, string][]} */
const lifetimes = [
  ["1h", "1 hour"],
  ["24h", "1 day"],
  ["168h", "7 days"],
  ["720h", "30 days"],
  ["8760h", "1 year"],
];

/** @type {[role: string, title: string, grants: string][]} */
const roleChoices = [
  ["owner", "Owners", "They ship apps to the nodes that accept them, and see the settings of all apps."],
  ["node", "Nodes", "They can run every app that names no hosts, and so read its memory, disks and secrets."],
  ["operator", "Operators", "They are owners too. The role marks the people who administer nodes."],
];

/** @param {{ invite: Go.api.Invite, roles: string[], close: () => void }} props an open network has no roles */
function NewTicket({ invite: { ticket, expires }, roles, close }) {
  const steps = [
    ["The ticket", ticket],
    (roles.length === 0 || roles.some((role) => role !== "node")) && [
      "To ship apps, the invited person runs",
      form("kit", "init", "--ticket", ticket),
    ],
    (roles.length === 0 || roles.includes("node")) && ["To add a machine as a node, its operator runs", `formd run --join ${ticket}`],
  ];
  return html`
    <${Dialog} title="Your ticket" onClose=${close}>
      <div class="stack new-ticket">
        <${Notice} tone="warn">
          <p><strong>Copy it now: the console shows it only once.</strong></p>
          <p>Anyone who has it can join, so treat it like a password. ${expires && `It expires on ${new Date(expires).toLocaleString("en", { dateStyle: "medium", timeStyle: "short" })}.`}</p>
        <//>
        <${Steps} steps=${steps.filter(Boolean)} elsewhere />
        <footer><button type="button" onClick=${close}>Done</button></footer>
      </div>
    <//>
  `;
}

/** @param {Props & { close: () => void }} props */
function InviteQuestion({ access, open, close }) {
  const [roles, setRoles] = useState(access.open ? [] : ["owner"]);
  const [ttl, setTTL] = useState(access.root ? "24h" : "");
  const [typed, setTyped] = useState(noLimits);
  const admitsOwners = roles.some((role) => role !== "node");
  const limits = admitsOwners ? typed : noLimits;
  const choose = (/** @type {string} */ role) => (/** @type {boolean} */ on) =>
    setRoles((last) => (on ? [...last, role] : last.filter((other) => other !== role)));
  const roleFields = html`
    <fieldset>
      <legend>The ticket admits</legend>
      <div class="stack choices">${roleChoices.map(([role, title, grants]) => html`<${Check} label=${title} help=${grants} checked=${roles.includes(role)} onChange=${choose(role)} />`)}</div>
    </fieldset>
  `;
  const rootFields = html`
    <${Field} label="Valid for" value=${ttl} onChange=${setTTL} options=${lifetimes} help="Those who have joined stay when it expires." />
    ${admitsOwners && html`<${LimitFields} legend="Quota of each owner" help="An empty field means no limit." limits=${typed} onChange=${setTyped} />`}
  `;
  const withoutRoot = access.open
    ? "The network is open, so its ticket admits anyone, without limits and for ever."
    : "This node lacks the root key. It can only pass on the ticket that it joined with, until that expires. Choose the roles of that ticket.";
  const start = () => {
    const task = startTask("Create a ticket", "tickets.create", { roles, ttl, limits });
    // This is the only chance to see the ticket, so it appears even if the user has closed this dialog.
    task.result.then((invite) => invite && open((done) => html`<${NewTicket} invite=${invite} roles=${roles} close=${done} />`));
    return task;
  };
  return html`
    <${Question} title="Invite with a ticket" label="Create ticket" whyNot=${!access.open && roles.length === 0 && "Choose whom the ticket admits"} onClose=${close}
      command=${form("member", "invite", ...flag("role", roles.join(",")), ...flag("ttl", ttl), ...limitFlags(limits))}
      start=${start}>
      ${!access.open && roleFields}
      ${access.root ? rootFields : html`<p>${withoutRoot}</p>`}
    <//>
  `;
}

/** @param {Props} props */
export function Invite(props) {
  return html`<${CommandButton} needs="nothing" compact label="Invite…" tone="primary" command=${form("member", "invite", ...flag("role", props.access.root ? "owner" : ""))}
    onClick=${() => props.open((close) => html`<${InviteQuestion} ...${props} close=${close} />`)} />`;
}

/** @param {{ ticket: Ticket, close: () => void }} props */
function RevokeQuestion({ ticket, close }) {
  const [members, setMembers] = useState(ticket.revoked);
  const input = { ticket: ticket.invite, members };
  return html`
    <${PlannedQuestion} route="tickets.plan-revocation" input=${input} repeats
      title="Revoke the ticket …${keyEnd(ticket.invite)}?" label="Revoke" tone="danger" typeName=${members ? keyEnd(ticket.invite) : undefined}
      command=${form("member", "invite", "rm", ticket.invite, members && "--members")} onClose=${close}
      start=${() => startTask("Revoke the ticket", "tickets.revoke", input)}>
      <${Check} label="Also remove the members that joined with it" checked=${members} onChange=${setMembers} />
    <//>
  `;
}

const hasExpired = (/** @type {Ticket} */ t) => t.expires !== null && Date.parse(t.expires) < Date.now();
const isValid = (/** @type {Ticket} */ t) => !t.revoked && !hasExpired(t);

/** @param {{ ticket: Ticket }} props */
function TicketBadge({ ticket }) {
  if (!isValid(ticket)) return html`<${Badge} tone="dim">${ticket.revoked ? "revoked" : "expired"}<//>`;
  return ticket.public ? html`<${Badge} tone="info">public<//>` : html`<${Badge} tone="good">valid<//>`;
}

/** @param {Props & { tickets: Ticket[] }} props */
function TicketTable({ tickets, access, open }) {
  /** @type {import("../../ui/table.js").Column<Ticket>[]} */
  const columns = [
    { title: "Ticket", cell: (t) => html`<${Key} id=${t.invite} />` },
    { title: "State", cell: (t) => html`<${TicketBadge} ticket=${t} />` },
    { title: "Admits", cell: (t) => html`<${Tags} words=${t.roles} />` },
    { title: "Quota", cell: (t) => (t.roles.some((role) => role !== "node") ? quotaText(t.quota) : "–") },
    { title: "Expires", cell: (t) => html`<${Time} time=${t.revoked ? null : t.expires} />` },
    { title: "Joined", cell: (t) => `${count(t.members.length, "member")}${t.max_members ? ` of ${t.max_members}` : ""}` },
  ];
  const revoke = (/** @type {Ticket} */ t) =>
    (isValid(t) || t.members.length > 0) &&
    html`<${CommandButton} needs="nothing" compact label=${t.revoked ? "Remove members…" : "Revoke…"} command=${form("member", "invite", "rm", t.invite, t.revoked && "--members")}
      onClick=${() => open((close) => html`<${RevokeQuestion} ticket=${t} close=${close} />`)} />`;
  if (access.root) columns.push({ title: "Actions", kind: "actions", cell: revoke });
  const rows = [...tickets].sort((a, b) => Number(isValid(b)) - Number(isValid(a)) || (b.expires ?? "").localeCompare(a.expires ?? ""));
  return table({ label: "tickets", rows, id: (t) => t.invite, search: (t) => `${t.invite} ${t.roles.join(" ")}`, columns, first: 10 });
}

/** @param {Props} props */
export function Tickets(props) {
  const reading = useRead("tickets.list", {}, { live: false });
  const mayInvite = useSwarm().caller.socket || props.access.root;
  const none = html`<${Empty} title="No tickets"><p>A ticket lets people and machines join. ${mayInvite ? "Choose Invite to create one." : "Ask the founder for one."}</p><//>`;
  return html`
    <${Card} title="Tickets" command=${form("member", "invite", "ls")}>
      ${whenRead(reading, "the tickets", (tickets) => (tickets.length > 0 ? html`<${TicketTable} tickets=${tickets} ...${props} />` : none))}
    <//>
  `;
}
