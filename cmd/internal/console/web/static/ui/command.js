// The form command that does the same as a button or a card.
import { useEffect, useState } from "preact/hooks";
import { html, visible } from "../core/html.js";
import { Icon } from "./icon.js";

const copiedShownMs = 1500;

/**
 * Shows a command or another text, and copies it on a click. A compact one shows its text only on hover or focus.
 * @param {{ text: string, compact?: boolean }} props
 */
export function Command({ text, compact }) {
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

/**
 * A hint of the command line. The command at its end, if any, can be copied.
 * @param {{ text: string }} props
 */
export function Hint({ text }) {
  const [, advice, command] = text.match(/^(.*?): (form (?:(?!, |; ).)+)$/) ?? [];
  return html`<${Remedy} text=${advice ?? text} command=${command} />`;
}

/** @param {{ text: string, command?: string }} props */
export function Remedy({ text, command }) {
  return html`<li class="remedy">${text && html`<span>${text}</span>`}${command && html`<${Command} text=${command} />`}</li>`;
}
