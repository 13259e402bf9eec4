import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function WhatIf() {
  return html`<${PageHead} title="WhatIf" />`;
}
