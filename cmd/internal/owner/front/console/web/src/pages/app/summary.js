// The first tab of an app.
import { bytes, count, form, short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName } from "../../core/live.js";
import { Card, Facts } from "../../ui/parts.js";
import { DomainsCard } from "./domains.js";
import { EventsCard } from "./events.js";
import { PlacementCard } from "./placement.js";
import { ReplicasCard } from "./replicas.js";
import { Trouble } from "./trouble.js";

/** @typedef {import("./page.js").TabProps} TabProps */

/** @param {TabProps} props */
function SettingsCard({ app, instance, status }) {
  const { spec } = instance;
  /** @type {(title: string, words?: string[]) => [string, string] | false} */
  const listed = (title, words = []) => words.length > 0 && [title, words.join(", ")];
  const hosts = spec.operators?.map((key) => (key === instance.owner ? "those that its owner vouches for" : nodeName(key)));
  const copies = status.has_copies ? `${spec.replicate}${spec.copies ? `, ${count(spec.copies, "copy", "copies")}` : ""}` : "off";
  const variables = Object.entries(spec.env ?? {});
  const serving = instance.replicas.find((r) => r.ready)?.pack;
  const facts = [
    ["CPUs", spec.vcpu || "default"],
    ["Memory", bytes(spec.memory_bytes)],
    ["Disk and volumes", bytes(spec.disk_bytes)],
    ["Copies", copies],
    ["Hosts", hosts?.join(", ") ?? "any"],
    listed("Ports", spec.expose),
    listed("Egress", spec.fence?.egress?.split(",")),
    !!spec.fence?.isolated && ["Mesh", "isolated"],
    !!spec.fence?.expires && ["End of its lifetime", new Date(spec.fence.expires * 1000).toLocaleString()],
    !!spec.region && ["Region", spec.region],
    !!spec.partition && ["Partition contract", spec.partition],
    listed("Voters", spec.voters?.map(nodeName)),
    listed("Delegates", spec.delegates?.map(short)),
    !!serving && serving !== instance.pack && ["Pack that serves", html`<code title=${serving}>${short(serving)}</code>`],
    [status.undone ? "Pack that failed" : "Pack", html`<code title=${instance.pack}>${short(instance.pack)}</code>`],
    ["ID", html`<code title=${instance.id}>${short(instance.id)}</code>`],
  ];
  return html`
    <${Card} title=${status.undone ? "Settings of the failed release" : "Settings"} command=${form("inspect", app)}>
      <${Facts} facts=${facts} />
      ${
        variables.length > 0 &&
        html`<details><summary>${count(variables.length, "variable")}</summary>
          <pre>${variables.map(([key, value]) => `${key}=${value}`).join("\n")}</pre></details>`
      }
    <//>
  `;
}

/** @param {TabProps} props */
export function SummaryTab(props) {
  return html`
    <${Trouble} ...${props} />
    <${ReplicasCard} ...${props} />
    <${DomainsCard} ...${props} />
    <div class="columns">
      <div class="stack"><${SettingsCard} ...${props} /><${PlacementCard} app=${props.app} /></div>
      <${EventsCard} app=${props.app} hours=${24} />
    </div>
  `;
}
