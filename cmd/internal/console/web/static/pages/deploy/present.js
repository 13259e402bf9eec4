// The settings that a new release keeps, unless the form changes them.
import { useEffect } from "preact/hooks";
import { form, short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Card, Facts } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { edit } from "./deployment.js";

/** @param {{ app: string, deployment: import("./deployment.js").Deployment }} props */
export function Present({ app, deployment }) {
  const reading = useRead("deploy.present", { app }, { everyMs: 60_000 });
  useEffect(() => {
    if (!reading.data) return;
    const { kind, image, pack } = reading.data;
    const { draft } = deployment.value;
    if (draft.isFilled) return;
    const chosen = draft.isTouched ? draft.kind : /** @type {typeof draft.kind} */ (kind); // what the user has chosen or typed stays
    edit(deployment, { kind: chosen, sources: { image, cid: pack, ...draft.sources }, isFilled: true });
  }, [reading.data]);
  const fact = (/** @type {Go.deploying.Setting} */ { name, before }) => [name, name === "Pack" ? short(before) : before];
  return html`
    <${Card} title="Present settings" command=${form("manage", "inspect", reading.data?.name ?? app)}>
      ${whenRead(reading, "the app", ({ settings }) => html`<${Facts} facts=${settings.map(fact)} />`)}
    <//>
  `;
}
