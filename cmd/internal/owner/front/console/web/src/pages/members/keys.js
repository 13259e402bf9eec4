// The limited keys that act for the caller.
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { CommandButton } from "../../ui/action.js";
import { Card } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { Key, keyEnd, Steps, Tags } from "../nodes/parts.js";

/** @typedef {Go.nodes.LimitedKey} LimitedKey */
/** @typedef {{ access: Go.nodes.Access, open: import("../nodes/parts.js").OpenDialog }} Props */

/** @param {{ limited: LimitedKey, close: () => void }} props */
function RemoveKeyQuestion({ limited: { key, name }, close }) {
  const word = name || keyEnd(key);
  return html`
    <${PlannedQuestion} route="keys.plan-removal" input=${{ key }}
      title="Remove the key ${word}?" label="Remove" tone="danger" typeName=${word} onClose=${close}
      command=${form("key", "device", "rm", key)} start=${() => startTask(`Remove the key ${word}`, "keys.remove", { key })} />
  `;
}

/** @param {Props} props */
function KeyList({ access, open }) {
  /** @type {import("../../ui/table.js").Column<LimitedKey>[]} */
  const columns = [
    { title: "Name", cell: (k) => k.name || "–" },
    { title: "Key", cell: (k) => html`<${Key} id=${k.key} />` },
    { title: "May", cell: (k) => html`<${Tags} words=${k.may.length > 0 ? k.may : ["read"]} />` },
    { title: "On the mesh", cell: (k) => (k.mesh ? "yes" : "no") },
  ];
  const remove = (/** @type {LimitedKey} */ k) =>
    html`<${CommandButton} compact label="Remove key…" command=${form("key", "device", "rm", k.key)}
      onClick=${() => open((close) => html`<${RemoveKeyQuestion} limited=${k} close=${close} />`)} />`;
  if (!access.limited) columns.push({ title: "Actions", kind: "actions", cell: remove });
  const add = [
    ["Give a CI job, another device or an agent a key that may do less than yours:", form("key", "device", "add", "KEY", "--may", "read")],
  ];
  return html`
    ${whenRead(useRead("keys.list", {}, { everyMs: 10_000, live: false }), "your keys", (rows) => rows.length > 0 && table({ label: "keys", rows, id: (k) => k.key, columns }))}
    ${access.limited ? html`<small>This console uses a limited key. Only the owner's own key can add or remove keys.</small>` : html`<${Steps} steps=${add} />`}
  `;
}

/** @param {Props} props */
export function Keys(props) {
  const { keyless } = useSwarm().caller;
  const create = [["This console runs without a key. Create one, and start the console again:", form("kit", "init")]];
  return html`
    <${Card} title="Your limited keys" command=${keyless ? undefined : form("key", "device", "ls")}>
      ${keyless ? html`<${Steps} steps=${create} />` : html`<${KeyList} ...${props} />`}
    <//>
  `;
}
