import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function AppPage() {
  return html`<${PageHead} title="App" />`;
}
