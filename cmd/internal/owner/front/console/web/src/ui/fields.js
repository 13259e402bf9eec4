// Labelled inputs. Each has a value and reports changes, and keeps no state.
import { useId } from "preact/hooks";
import { html } from "../core/html.js";
import { useWhyNot } from "./rights.js";

/** @typedef {{ currentTarget: HTMLInputElement }} Input */

/**
 * A line of text, several with rows, or a choice with options. Further props go to the input.
 * @param {{ label: string, value: string, onChange: (value: string) => void, help?: string, rows?: number,
 *   options?: [value: string, title: string][] } & Record<string, unknown>} props
 */
export function Field({ label, value, onChange, help, options, ...rest }) {
  const id = useId();
  const tag = options ? "select" : rest.rows ? "textarea" : "input";
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      <${tag} id=${id} value=${value} onInput=${(/** @type {Input} */ e) => onChange(e.currentTarget.value)} autocomplete="off"
        autocapitalize="off" spellcheck=${false} aria-describedby=${help ? `${id}-help` : undefined} ...${rest}>
        ${options?.map(([key, title]) => html`<option value=${key}>${title}</option>`)}
      <//>
      ${help && html`<small id="${id}-help">${help}</small>`}
    </div>
  `;
}

/**
 * @param {{ label: string, checked: boolean, onChange: (checked: boolean) => void, help?: string,
 *   needs?: import("./rights.js").Need }} props without that right, the box is disabled and says why
 */
export function Check({ label, checked, onChange, help: usualHelp, needs }) {
  const id = useId();
  const whyNot = useWhyNot(needs ?? "nothing");
  const disabled = !!needs && !!whyNot;
  const help = disabled ? `${whyNot}.` : usualHelp;
  const box = html`
    <label class="check">
      <input type="checkbox" checked=${checked} disabled=${disabled} aria-describedby=${help ? id : undefined}
        onChange=${(/** @type {Input} */ e) => onChange(e.currentTarget.checked)} />${label}
    </label>
  `;
  return help ? html`<div class="field">${box}<small id=${id}>${help}</small></div>` : box;
}
