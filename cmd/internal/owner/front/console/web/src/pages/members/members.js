// The list of members.
import { useState } from "preact/hooks";
import { bytes, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead } from "../../core/live.js";
import { CommandButton } from "../../ui/action.js";
import { Check } from "../../ui/fields.js";
import { Badge, Card, Meter, NodeLink } from "../../ui/parts.js";
import { Empty, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { Key, keyEnd, Tags } from "../nodes/parts.js";
import { AdmitAgainQuestion, AdmitQuestion, QuotaQuestion, RemoveQuestion } from "./changes.js";
import { limitKinds, presentQuotaCommand } from "./limits.js";

/** @typedef {Go.api.Member} Member */
/** @typedef {{ access: Go.nodes.Access, open: import("../nodes/parts.js").OpenDialog }} Props */

const ships = (/** @type {Member} */ m) => m.roles.includes("owner") || m.roles.includes("operator");
const isPerson = (/** @type {Member} */ m) => (ships(m) && !m.roles.includes("root")) || m.returns;

/** @param {Member} member */
function admittedText({ admissions }) {
  if (admissions.length === 0) return "";
  // A change of the quota adds an admission by the root key. The last ticket is the one that form member ls shows.
  const invite = admissions.findLast((a) => a.invite)?.invite;
  return invite ? `by ticket …${keyEnd(invite)}` : "by the root key";
}

/** @param {{ label: string, used?: number, limit?: number, isSize?: boolean }} props */
function Use({ label, used = 0, limit, isSize }) {
  const show = isSize ? bytes : String;
  if (!limit) return used ? show(used) : html`<span class="dim">0</span>`;
  return html`<${Meter} label=${label} used=${used} total=${limit} text="${show(used)} of ${show(limit)}" />`;
}

/** @param {Props & { member: Member }} props */
function Actions({ member, access, open }) {
  /** @type {(label: string, command: string, question: Function) => unknown} */
  const button = (label, command, question) =>
    html`<${CommandButton} needs="nothing" compact label=${label} command=${command}
      onClick=${() => open((close) => html`<${question} member=${member} access=${access} close=${close} />`)} />`;
  if (!ships(member)) return button("Admit again…", form("member", "add", member.key), AdmitAgainQuestion);
  return [
    button("Quota…", presentQuotaCommand(member), QuotaQuestion),
    !member.roles.includes("node") && button("Remove…", form("member", "rm", member.key), RemoveQuestion),
  ];
}

/** @param {Props & { rows: Member[] }} props */
function MemberTable({ rows, ...props }) {
  const name = (/** @type {Member} */ m) => (m.roles.includes("node") ? html`<${NodeLink} node=${m.key} />` : html`<${Key} id=${m.key} />`);
  /** @type {import("../../ui/table.js").Column<Member>[]} */
  const columns = [
    { title: "Member", cell: (m) => html`${name(m)}<small>${admittedText(m)}</small>` },
    { title: "Roles", cell: (m) => html`<${Tags} words=${m.roles} />${m.removed && html`<${Badge} tone="dim">removed<//>`}` },
    ...limitKinds.map(({ name, title, isSize }) => ({
      title,
      cell: (/** @type {Member} */ m) =>
        ships(m) && html`<${Use} label=${title} used=${m.uses[name]} limit=${m.quota[name]} isSize=${isSize} />`,
    })),
  ];
  const budget = (/** @type {Member} */ { state_bytes: used, budget_bytes: limit }) =>
    limit && (used ? html`<${Use} isSize label="State" used=${used} limit=${limit} />` : `at most ${bytes(limit)}`);
  if (rows.some((m) => m.budget_bytes)) columns.push({ title: "State", cell: budget });
  if (props.access.root)
    columns.push({ title: "Actions", kind: "actions", cell: (m) => isPerson(m) && html`<${Actions} member=${m} ...${props} />` });
  const search = (/** @type {Member} */ m) => `${m.key} ${nodeName(m.key)} ${m.roles.join(" ")}`;
  return html`<div class="members">${table({ label: "members", rows, id: (m) => m.key, search, columns })}</div>`;
}

/** @param {Props} props */
export function Members(props) {
  const [all, setAll] = useState(false);
  const reading = useRead("members.list", {}, { everyMs: 3000, live: false });
  const list = (/** @type {Member[]} */ members) => {
    const rows = [...members.filter(isPerson), ...members.filter((m) => all && !isPerson(m))];
    if (rows.length > 0) return html`<${MemberTable} rows=${rows} ...${props} />`;
    return html`<${Empty} title="No owner is listed yet" icon="members"><p>People become members with a ticket, or when the founder admits their key.</p><//>`;
  };
  const tools = html`
    <${Check} label="Show nodes too" checked=${all} onChange=${setAll} />
    ${
      props.access.root &&
      html`<${CommandButton} needs="nothing" compact label="Admit a key…" command=${form("member", "add", "KEY")}
        onClick=${() => props.open((close) => html`<${AdmitQuestion} close=${close} />`)} />`
    }
  `;
  return html`<${Card} title="Owners and operators" command=${form("member", "ls")} tools=${tools}>${whenRead(reading, "the members", list)}<//>`;
}
