// The frame of an app's page: its head and its tabs.
import { exit } from "../../core/calls.js";
import { html } from "../../core/html.js";
import { rights, useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { useSignal } from "../../core/signal.js";
import { PageHead, Tabs } from "../../ui/parts.js";
import { ButtonsApp, useWhyNot } from "../../ui/rights.js";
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
        <p>To see what the nodes still have of it, choose to bring it back. You get a plan first.</p>
        ${links}
      <//>
    </section>
    <${EventsCard} app=${app} hours=${7 * 24} />
  `;
}

/** Says why buttons are disabled, because a touch screen shows no tooltip. */
function Limits() {
  const may = useSignal(rights);
  const { keyless } = useSwarm().caller;
  const [deploy, shell, volumes, owner] = [useWhyNot("deploy"), useWhyNot("shell"), useWhyNot("volumes"), useWhyNot("owner")];
  if (!owner || (!may && !keyless)) return null;
  const allowed = [!deploy && "deploy this app", !shell && "run commands in it", !volumes && "use its checkpoints"].filter(Boolean);
  const limited = allowed.length > 0 ? `This limited key may only ${allowed.join(", ")}` : "This limited key may not change this app";
  return html`<p class="dim">${owner === deploy ? owner : limited}, so some buttons are disabled.</p>`;
}

/** @param {{ app: string, tab: string }} props */
export function AppPage({ app, tab }) {
  const reading = useRead("app.status", { app });
  const { data: status, error } = reading;
  if (error?.exit === exit.notFound) return html`<${Missing} app=${app} error=${error} />`;
  const current = tabs.find((t) => t.path === tab) ?? tabs[0];
  const target = status && { name: status.instance.runs_in ?? status.instance.name, owner: status.instance.owner };
  return html`<${ButtonsApp.Provider} value=${target}>
    ${status ? html`<${Head} app=${app} status=${status} />` : html`<${PageHead} title=${app} />`}
    ${status && html`<${Limits} />`}
    ${status?.unprotected && html`<${Notice} tone="bad"><p>${status.instance.name} is ${status.unprotected}.</p><//>`}
    <${Tabs} label="App" tabs=${tabs.map((t) => ({ title: t.title, href: to("apps", app, t.path), current: t === current }))} />
    ${whenRead(reading, "the app", (s) => html`<${current.Tab} key=${s.instance.id} app=${app} instance=${s.instance} status=${s} />`)}
  <//>`;
}
