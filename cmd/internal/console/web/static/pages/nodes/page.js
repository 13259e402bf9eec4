import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function NodePage() {
  return html`<${PageHead} title="Node" />`;
}

export function NodesPage() {
  return html`<${PageHead} title="Nodes" />`;
}
