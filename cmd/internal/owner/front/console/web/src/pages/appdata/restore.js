// The choice of how much a checkpoint or a backup brings back.
import { html } from "../../core/html.js";
import { Field } from "../../ui/fields.js";

/** @param {{ scope: string, onChange: (scope: string) => void }} props a scope is the name of a flag */
export function ScopeField({ scope, onChange }) {
  const options = [
    ["", "The volumes and the disk"],
    ["volumes-only", "Only the volumes"],
    ["with-pack", "The volumes, the disk and its release"],
  ];
  return html`<${Field} label="Bring back" value=${scope} options=${options} onChange=${onChange} />`;
}
