// The pieces that the pages about nodes and members share.
import { useState } from "preact/hooks";
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { Command } from "../../ui/command.js";

/** @typedef {import("../../core/html.js").Children} Children */
/** @typedef {(show: (close: () => void) => Children) => void} OpenDialog */

/**
 * Keeps one dialog for a whole page, so that it stays open when the row or the button that opened it goes.
 * @returns {[Children, OpenDialog]}
 */
export function useDialog() {
  const [shown, setShown] = useState(/** @type {{ dialog?: Children }} */ ({}));
  /** @type {OpenDialog} */
  const open = (show) => {
    const next = { dialog: show(() => setShown((last) => (last === next ? {} : last))) };
    setShown(next);
  };
  return [shown.dialog, open];
}

/** Returns what the caller may do with the network. It is read again when the console changes its connection. */
export function useAccess() {
  return useRead("members.access", {}, { everyMs: 10_000, live: false });
}

/**
 * Returns the end of a key, as form shows it and accepts it.
 * @param {string} key
 */
export function keyEnd(key) {
  return key.slice(-8);
}

/** @param {{ id: string }} props a key */
export function Key({ id }) {
  const isOwn = useSwarm().caller.owner === id;
  return html`<span class="key"><code title=${id}>…${keyEnd(id)}</code>${isOwn && html` <span class="tag">you</span>`}</span>`;
}

/** @param {{ words: string[] }} props */
export function Tags({ words }) {
  return html`<span class="tags">${words.map((word) => html`<span class="tag">${word}</span> `)}</span>`;
}

/** @param {{ steps: [text: Children, command: string][], elsewhere?: boolean }} props see Command */
export function Steps({ steps, elsewhere }) {
  return html`<ul class="how-to">${steps.map(([text, command]) => html`<li><span>${text}</span><${Command} text=${command} elsewhere=${elsewhere} /></li>`)}</ul>`;
}

/**
 * Returns a flag with its value, for form(). An empty value gives no flag.
 * @param {string} name
 * @param {string} value
 */
export function flag(name, value) {
  return value === "" ? [] : [`--${name}`, value];
}
