// Why each replica runs where it does.
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Card, NodeLink } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";

/** @param {{ slot: Go.api.ExplainSlot }} props */
function Slot({ slot }) {
  const rank = slot.rank ?? [];
  const choice = slot.keeper ? rank.indexOf(slot.keeper) + 1 : 0;
  return html`
    <li>
      <strong>Replica ${slot.slot}</strong>${" "}
      ${slot.keeper ? html`is on <${NodeLink} node=${slot.keeper} />` : "has no node"}
      ${choice > 0 && `, which ranks ${choice} of ${rank.length} for it`}
      ${slot.why?.map((why) => html`<small>${why}</small>`)}
    </li>
  `;
}

/** @param {{ nodes: Go.api.ExplainNode[], open: boolean }} props */
function Excluded({ nodes, open }) {
  return html`
    <details open=${open}>
      <summary>${count(nodes.length, "node")} may not run it</summary>
      ${table({
        label: "Nodes that may not run it",
        rows: nodes,
        first: 5,
        id: (n) => n.node,
        columns: [
          { title: "Node", cell: (n) => html`<${NodeLink} node=${n.node} />` },
          { title: "Why not", cell: (n) => n.reason },
        ],
      })}
    </details>
  `;
}

/** @param {{ app: string }} props */
export function PlacementCard({ app }) {
  const reading = useRead("app.explain", { app }, { live: false });
  return html`
    <${Card} title="Why it runs there" command=${form("explain", app)}>
      ${whenRead(
        reading,
        "the placement",
        ({ slots, eligible, excluded }) => html`
          <ul class="placement">${slots?.map((slot) => html`<${Slot} slot=${slot} />`)}</ul>
          ${excluded?.length > 0 && html`<${Excluded} nodes=${excluded} open=${!eligible?.length} />`}
        `,
      )}
    <//>
  `;
}
