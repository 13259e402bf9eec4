import { html } from "../../core/html.js";
import { PageHead } from "../../ui/parts.js";

export function MembersPage() {
  return html`<${PageHead} title="Members" />`;
}
