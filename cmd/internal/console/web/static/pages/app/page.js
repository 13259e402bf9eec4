// The frame of an app's page: its head and its tabs.
import { exit } from "../../core/calls.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { to } from "../../core/router.js";
import { PageHead, Tabs } from "../../ui/parts.js";
import { Empty, Failure, Notice, whenRead } from "../../ui/states.js";
import { BringBack } from "../appdata/bring-back.js";
import { dataTabs } from "../appdata/tabs.js";
import { EventsCard } from "./events.js";
import { Head } from "./head.js";
import { JobsTab } from "./jobs.js";
import { LogsTab } from "./logs.js";
import { SummaryTab } from "./summary.js";
import { TerminalTab } from "./terminal.js";
import { UsageTab } from "./usage.js";

/** @typedef {{ app: string, instance: Go.api.Instance, status: Go.app.Status }} TabProps */

const tabs = [
  { path: "", title: "Summary", Tab: SummaryTab },
  { path: "usage", title: "Usage", Tab: UsageTab },
  { path: "logs", title: "Logs", Tab: LogsTab },
  { path: "terminal", title: "Terminal", Tab: TerminalTab },
  { path: "jobs", title: "Jobs", Tab: JobsTab },
  ...dataTabs,
];

/** @param {{ app: string, error: import("../../core/calls.js").CallError }} props */
function Missing({ app, error }) {
  const { data: events } = useRead("app.events", { app, hours: 7 * 24 }, { everyMs: 5000, live: false });
  const name = events?.find((e) => e.kind === "instance-deleted")?.name;
  const links = html`
    <div class="row">
      <${BringBack} name=${name ?? app} /><a class="button" href=${to("apps")}>See all apps</a><a class="button" href=${to("deploy")}>Deploy an app</a>
    </div>
  `;
  if (!name) return html`<${PageHead} title=${app} /><${Failure} error=${error} />${links}`;
  return html`
    <${PageHead} title=${name} />
    <section class="card">
      <${Empty} icon="apps" title="${name} has been deleted">
        <p>If it had volumes, the nodes keep them for up to seven days.</p>
        ${links}
      <//>
    </section>
    <${EventsCard} app=${app} hours=${7 * 24} />
  `;
}

/** @param {{ app: string, tab: string }} props */
export function AppPage({ app, tab }) {
  const reading = useRead("app.status", { app });
  const { data: status, error } = reading;
  if (error?.exit === exit.notFound) return html`<${Missing} app=${app} error=${error} />`;
  const current = tabs.find((t) => t.path === tab) ?? tabs[0];
  return html`
    ${status ? html`<${Head} app=${app} status=${status} />` : html`<${PageHead} title=${app} />`}
    ${status?.unprotected && html`<${Notice} tone="bad"><p>${status.instance.name} is ${status.unprotected}.</p><//>`}
    <${Tabs} label="App" tabs=${tabs.map((t) => ({ title: t.title, href: to("apps", app, t.path), current: t === current }))} />
    ${whenRead(reading, "the app", (s) => html`<${current.Tab} key=${s.instance.id} app=${app} instance=${s.instance} status=${s} />`)}
  `;
}
