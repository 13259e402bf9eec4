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
    const { draft } = deployment.value;
    if (draft.isFilled || (!reading.data && !reading.error)) return;
    const { kind = draft.kind, image, pack, project = "" } = reading.data ?? {};
    const values = { "project project-name": project, ...draft.values }; // the file alone may name another project
    edit(deployment, {
      kind: /** @type {typeof draft.kind} */ (kind),
      sources: { image, cid: pack, ...draft.sources },
      values,
      isFilled: true,
    });
  });
  const fact = (/** @type {Go.deploying.Setting} */ { name, before }) => [name, name === "Pack" ? short(before) : before];
  return html`
    <${Card} title=${reading.data?.undone ? "Settings of the failed release" : "Present settings"} command=${form("inspect", reading.data?.name ?? app)}>
      ${whenRead(reading, "the app", ({ settings }) => html`<${Facts} facts=${settings.map(fact)} />`)}
    <//>
  `;
}
