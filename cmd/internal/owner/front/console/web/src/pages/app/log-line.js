// One line of a log. Terminal escapes stay text, and are dimmed.
import { html } from "../../core/html.js";
import { clock } from "./words.js";

// biome-ignore lint/suspicious/noControlCharactersInRegex: it matches terminal escapes, like phrase.WithoutEscapes
const escapes = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[()][0-~])/g;
const maxParts = 40; // of a line, so that a hostile one cannot fill the page with elements

/**
 * Cuts a text at the matches of a pattern.
 * @param {string} text
 * @param {RegExp} pattern
 * @param {(match: string) => unknown} showMatch
 * @param {(rest: string) => unknown} showRest
 */
function cut(text, pattern, showMatch, showRest) {
  const parts = [];
  let end = 0;
  for (const { 0: match, index } of text.matchAll(pattern)) {
    if (parts.length >= maxParts) break;
    parts.push(showRest(text.slice(end, index)), showMatch(match));
    end = index + match.length;
  }
  return [...parts, showRest(text.slice(end))];
}

/**
 * Returns a pattern that finds a text with any escapes between its characters. It also matches each escape, so that
 * no match starts within one.
 * @param {string} search
 */
function patternOf(search) {
  const letters = [...search].map((letter) => letter.replace(/[\\^$.*+?()[\]{}|]/, "\\$&"));
  return new RegExp(`${escapes.source}|${letters.join(`(?:${escapes.source})*`)}`, "gi");
}

/** @param {{ line: Go.api.LogLine, search?: string, showSlot?: boolean }} props */
export function LogLine({ line, search, showSlot }) {
  const text = line.text.replace(/\r$/, "");
  let budget = maxParts;
  const dimmed = (/** @type {string} */ rest) =>
    cut(rest, escapes, (code) => (budget-- > 0 ? html`<span class="escape">${code}</span>` : code), String);
  const marked = (/** @type {string} */ match) => (match.startsWith("\x1b") ? dimmed(match) : html`<mark>${dimmed(match)}</mark>`);
  const parts = search ? cut(text, patternOf(search), marked, dimmed) : dimmed(text);
  return html`
    <div class="log-line">
      ${line.time && html`<time datetime=${line.time}>${clock(line.time)}</time>`}
      ${showSlot && html`<span class="slot">/${line.slot}</span>`}
      <span class="text">${parts}</span>
    </div>
  `;
}
