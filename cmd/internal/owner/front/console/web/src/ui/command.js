// The form command that does the same as a button or a card.
import { useEffect, useState } from "preact/hooks";
import { form } from "../core/format.js";
import { html, visible } from "../core/html.js";
import { session } from "../core/session.js";
import { Icon } from "./icon.js";

const copiedShownMs = 1500;

/**
 * Gives a form command the flags of form ui, so that it uses the same kit and, unless it names a peer, the same node.
 * @param {string} text
 */
function withConsolesFlags(text) {
  const namesPeer = /^form \w+ --peer /.test(text);
  const flags = session.flags.filter(({ name }) => !namesPeer || (name !== "api" && name !== "peer"));
  return text.replace(/^form(?= )/, () => form(...flags.flatMap(({ name, value }) => [`--${name}`, value])));
}

/**
 * Shows a command or another text, and copies it on a click. A compact one shows its text only on hover or focus.
 * @param {{ text: string, compact?: boolean, elsewhere?: boolean }} props elsewhere is for a command that runs on another machine
 */
export function Command({ text: given, compact, elsewhere }) {
  const text = elsewhere ? given : withConsolesFlags(given);
  const [note, setNote] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => setNote(""), copiedShownMs);
    return () => clearTimeout(timer);
  }, [note]);
  const copy = () =>
    navigator.clipboard.writeText(visible(text)).then(
      () => setNote("copied"),
      () => setNote("not copied"),
    );
  return html`
    <button type="button" class=${compact ? "command compact" : "command"} onClick=${copy} aria-label=${`Copy: ${visible(text)}`}>
      ${compact && html`<${Icon} name=${note === "copied" ? "check" : "prompt"} />`}
      <code>${text}</code>
      ${!compact && (note ? html`<span role="status">${note}</span>` : html`<${Icon} name="copy" />`)}
    </button>
  `;
}

/** @param {{ text: string, command?: string }} props */
export function Remedy({ text, command }) {
  return html`<li class="remedy">${text && html`<span>${text}</span>`}${command && html`<${Command} text=${command} />`}</li>`;
}
