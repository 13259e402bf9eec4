// The loading, empty and failed states of a page.
import { html } from "../core/html.js";
import { Remedy } from "./command.js";
import { Icon } from "./icon.js";

/** @typedef {import("../core/html.js").Children} Children */

/** @param {{ what: string }} props such as "the releases" */
export function Loading({ what }) {
  return html`<p class="loading" role="status"><span class="spinner" />Reading ${what}…</p>`;
}

/** @param {{ title: string, icon?: import("./icon.js").IconName, children?: Children }} props children say what to do */
export function Empty({ title, icon, children }) {
  return html`<div class="empty">${icon && html`<${Icon} name=${icon} />`}<strong>${title}</strong>${children}</div>`;
}

/** @param {{ tone: "good" | "bad" | "warn" | "info", children?: Children }} props */
export function Notice({ tone, children }) {
  const icon = { good: "check", bad: "alert", warn: "alert", info: "info" }[tone];
  return html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : undefined}><${Icon} name=${icon} /><div>${children}</div></div>`;
}

/** @param {{ error: import("../core/calls.js").CallError }} props */
export function Failure({ error }) {
  return html`
    <${Notice} tone="bad">
      <p class="lines">${error.message}</p>
      ${error.hints.length > 0 && html`<ul class="remedies">${error.hints.map((hint) => html`<${Remedy} ...${hint} />`)}</ul>`}
    <//>
  `;
}

/**
 * Shows a result of useRead. After an error, the last data stays below the error.
 * @template T
 * @param {import("../core/live.js").Reading<T>} reading
 * @param {string} what such as "the releases"
 * @param {(data: T) => Children} show
 */
export function whenRead({ data, error }, what, show) {
  if (data === undefined && !error) return html`<${Loading} what=${what} />`;
  return html`${error && html`<${Failure} error=${error} />`}${data !== undefined && show(data)}`;
}
