// The list of apps.
import { count, short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useSwarm } from "../../core/live.js";
import { appRef, to } from "../../core/router.js";
import { Command } from "../../ui/command.js";
import { Icon } from "../../ui/icon.js";
import { AppBadge, Badge, Card, NodeLink, PageHead, SiteLink } from "../../ui/parts.js";
import { Empty } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { BringBack } from "../appdata/bring-back.js";
import { appColour } from "./map.js";

const nodesInRow = 3;

export function DeployLink() {
  return html`<a class="button primary" href=${to("deploy")}><${Icon} name="deploy" />Deploy an app</a>`;
}

/** @param {Go.overview.App} app */
function showNodes(app) {
  const keys = [...new Set(app.replicas.map((r) => r.node))];
  const links = keys.slice(0, nodesInRow).map((key, index) => html`${index > 0 && ", "}<${NodeLink} node=${key} />`);
  return [links, keys.length > nodesInRow && ` and ${keys.length - nodesInRow} more`];
}

/** @param {Go.overview.App} app */
function showStatus(app) {
  return html`
    <div class="row">
      <${AppBadge} status=${app.status} stopped=${app.stopped} undone=${app.undone} down=${app.down} />
      ${app.simulated ? html`<${Badge} tone="bad">UNPROTECTED<//>` : app.confidential && html`<${Badge} tone="info">confidential<//>`}
    </div>
    ${app.status !== "SUCCESS" && html`<small class="reason">${app.reason}</small>`}
  `;
}

/** @param {{ first?: number }} props */
export function AppsCard({ first }) {
  const { apps } = useSwarm();
  const list = table({
    label: "apps",
    rows: apps,
    first,
    id: (app) => `${app.id} ${app.name}`,
    search: (app) => [app.name, app.id, app.status, app.reason, ...app.urls, ...app.replicas.map((r) => nodeName(r.node))].join(" "),
    columns: [
      {
        title: "Name",
        cell: (app) =>
          html`<a class="app-name ${appColour(app.id)}" href=${to("apps", appRef(app))}>${app.name}</a>${app.owner && html`<small>of ${short(app.owner)}</small>`}`,
      },
      { title: "Status", cell: showStatus },
      { title: "Ready", cell: (app) => `${app.ready} of ${app.wanted}` },
      { title: "Nodes", cell: showNodes },
      {
        title: "Address",
        cell: (app) => app.urls.length > 0 && html`<${SiteLink} url=${app.urls.reduce((a, b) => (b.length < a.length ? b : a))} />`,
      },
    ],
  });
  const empty = html`
    <${Empty} title="No app yet" icon="apps">
      <p>Bring a container image, a Dockerfile, a Formfile or a compose file.</p>
      <div class="row"><a class="button" href=${to("deploy")}>Deploy your first app</a><${Command} text="form ship nginx:1.27" /></div>
    <//>
  `;
  return html`<${Card} title="Apps" command="form ls">${apps.length ? html`<div class="apps stack">${list}</div>` : empty}<//>`;
}

export function AppsPage() {
  const { apps, caller } = useSwarm();
  const about = caller.keyless ? "You have no key, so you see the apps of all owners." : count(apps.length, "app");
  return html`<${PageHead} title="Apps" about=${about}>${!caller.keyless && html`<${BringBack} />`}<${DeployLink} /><//><${AppsCard} />`;
}
