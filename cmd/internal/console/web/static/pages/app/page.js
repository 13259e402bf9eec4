// The frame of an app's page: its head and its tabs.
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { to } from "../../core/router.js";
import { AppBadge, PageHead, Tabs } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { dataTabs } from "../appdata/tabs.js";

/** @param {{ app: string, tab: string }} props */
export function AppPage({ app, tab }) {
  const reading = useRead("app.find", { app });
  const instance = reading.data;
  const tabs = [{ path: "", title: "Summary", Tab: () => null }, ...dataTabs];
  const current = tabs.find((t) => t.path === tab) ?? tabs[0];
  return html`
    <${PageHead} title=${instance?.name ?? app}
      badge=${instance && html`<${AppBadge} status=${instance.status} stopped=${instance.desired.phase === "stopped"} />`} />
    <${Tabs} label="App" tabs=${tabs.map((t) => ({ title: t.title, href: to("apps", app, t.path), current: t === current }))} />
    ${whenRead(reading, "the app", (instance) => html`<${current.Tab} app=${app} instance=${instance} />`)}
  `;
}
