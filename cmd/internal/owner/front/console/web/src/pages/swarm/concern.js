import { html } from "../../core/html.js";
import { Remedy } from "../../ui/command.js";
import { Icon } from "../../ui/icon.js";

/** @type {Record<string, [tone: string, icon: import("../../ui/icon.js").IconName]>} */
const looks = { critical: ["bad", "alert"], warning: ["warn", "alert"], notice: ["info", "info"] };

/**
 * One thing that is wrong or would be, with its remedies.
 * @param {{ severity: string, text: string, remedies: Go.overview.Remedy[], name: string, href?: string }} props
 */
export function Concern({ severity, text, remedies, name, href }) {
  const [tone, icon] = looks[severity] ?? looks.notice;
  return html`
    <li class="concern ${tone}">
      <span class="mark" role="img" aria-label=${severity}><${Icon} name=${icon} /></span>
      <div>
        <p>${text}</p>
        ${remedies.length > 0 && html`<ul class="remedies">${remedies.map((r) => html`<${Remedy} text=${r.text} command=${r.command} />`)}</ul>`}
      </div>
      ${href && html`<a href=${href} aria-label="Open ${name}">Open</a>`}
    </li>
  `;
}
