import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function OverviewPage() {
  return html`<${PageHead} title="Overview" />`;
}
