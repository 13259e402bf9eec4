// Templates. Every string that they show is text: never markup, and never an invisible control character.
import htm from "htm";
import { h } from "preact";

/** @typedef {import("preact").ComponentChildren} Children */

// Control characters other than tab and newline, and the marks that reorder text.
const invisible = /[^\P{Cc}\t\n]|[\u202a-\u202e\u2066-\u2069]/gu;

/**
 * Replaces each invisible character with a symbol, such as ␛.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(invisible, (c) => (c < " " ? String.fromCharCode(0x2400 + c.charCodeAt(0)) : "\ufffd"));
}

/**
 * @param {unknown} child
 * @returns {any}
 */
function showAsText(child) {
  if (typeof child === "string") return visible(child);
  return Array.isArray(child) ? child.map(showAsText) : child;
}

export const html = htm.bind((type, props, ...children) => h(type, props, ...children.map(showAsText)));
