import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function HistoryPage() {
  return html`<${PageHead} title="History" />`;
}
