import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function AppsPage() {
  return html`<${PageHead} title="Apps" />`;
}
