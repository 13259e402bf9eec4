// A table that becomes a list of cards on a phone, and shows long lists in parts.
import { h } from "preact";
import { useState } from "preact/hooks";
import { digits } from "../core/format.js";
import { html } from "../core/html.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => import("../core/html.js").Children} cell
 * @property {"number" | "actions"} [kind] both are aligned right; the title of actions is only for screen readers
 */

/**
 * @template Row
 * @typedef {object} TableProps
 * @property {string} label
 * @property {Row[]} rows
 * @property {(row: Row) => string} id
 * @property {Column<Row>[]} columns
 * @property {(row: Row) => string} [search] the text by which a long table is filtered
 * @property {number} [first] how many rows it shows at first
 */

const searchFromRows = 9;
const moreRows = 100;

/**
 * A function rather than a tag, so that the type checker compares the columns with the rows.
 * @template Row
 * @param {TableProps<Row>} props
 */
export function table(props) {
  return h(Table, /** @type {TableProps<any>} */ (props));
}

/** @param {TableProps<unknown>} props */
function Table({ label, rows, id, columns, search, first = 25 }) {
  const [limit, setLimit] = useState(first);
  const [query, setQuery] = useState("");
  const wanted = query.trim().toLowerCase();
  const found = search && wanted ? rows.filter((row) => search(row).toLowerCase().includes(wanted)) : rows;
  const filter = html`
    <input type="search" class="filter" aria-label="Filter ${label}" placeholder="Filter ${label}" value=${query}
      onInput=${(/** @type {{ currentTarget: HTMLInputElement }} */ e) => setQuery(e.currentTarget.value)} />
  `;
  const cells = (/** @type {unknown} */ row) =>
    columns.map((c) => html`<td class=${c.kind} data-title=${c.title}><div>${c.cell(row)}</div></td>`);
  return html`
    ${search && (rows.length >= searchFromRows || query) && filter}
    <table aria-label=${label}>
      <thead><tr>${columns.map((c) => html`<th scope="col" class=${c.kind}><span>${c.title}</span></th>`)}</tr></thead>
      <tbody>${found.slice(0, limit).map((row) => html`<tr key=${id(row)}>${cells(row)}</tr>`)}</tbody>
    </table>
    ${found.length === 0 && wanted && html`<p class="dim">Nothing matches “${query}”. Try fewer letters.</p>`}
    ${
      found.length > limit &&
      html`<p class="row dim">
        <button type="button" onClick=${() => setLimit(limit + moreRows)}>Show more</button>${limit} of ${digits(found.length)}
      </p>`
    }
  `;
}
