import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function DeployPage() {
  return html`<${PageHead} title="Deploy" />`;
}
