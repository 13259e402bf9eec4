// The parts of a restore's dialog that checkpoints and backups share.
import { html } from "../../core/html.js";
import { Field } from "../../ui/fields.js";
import { Notice } from "../../ui/states.js";
import { Effects } from "./shared.js";

/** @param {{ scope: string, onChange: (scope: string) => void }} props a scope is the name of a flag */
export function ScopeField({ scope, onChange }) {
  const options = [
    ["", "The volumes, and the disk if it fits the release"],
    ["volumes-only", "Only the volumes"],
    ["with-pack", "The volumes, the disk and its release"],
  ];
  return html`<${Field} label="Bring back" value=${scope} options=${options} onChange=${onChange} />`;
}

/** @param {{ plan: Go.appdata.RestorePlan, source: string, replica: string }} props source is "checkpoint" or "backup" */
export function RestoreEffects({ plan, source, replica }) {
  const { left_out: leftOut, hint } = plan;
  return html`
    <${Effects} effects=${[
      ["Volumes", `They get the content of the ${source}, without what was written since.`],
      ["Disk", plan.replaces_disk ? `It gets the content of the ${source} too.` : "It stays as it is."],
      ["Release", plan.changes_pack ? `It goes back to the one on which the ${source} was made.` : "It stays."],
      [
        "Undo",
        `The present content becomes a new checkpoint. Then ${replica} restarts.${source === "checkpoint" ? " A stopped app starts." : ""}`,
      ],
    ]} />
    ${
      leftOut &&
      html`<${Notice} tone="warn">
        <p>Note that ${leftOut}.</p>
        ${hint && html`<small>${plan.needs_pack ? "To get those too, bring back the disk and its release." : hint}</small>`}
      <//>`
    }
  `;
}
