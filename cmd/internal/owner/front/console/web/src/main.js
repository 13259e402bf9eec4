// The shell of the console: navigation, the state of the connection, and the present page.
import { render } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { asCallError, consoleGone, exit } from "./core/calls.js";
import { html } from "./core/html.js";
import { offline, rights, rightsError, swarm, useRead } from "./core/live.js";
import { path, to } from "./core/router.js";
import { lock, session, sessionState } from "./core/session.js";
import { useSignal } from "./core/signal.js";
import { resumeTasks } from "./core/tasks.js";
import { AppPage } from "./pages/app/page.js";
import { DeployPage } from "./pages/deploy/page.js";
import { MembersPage } from "./pages/members/page.js";
import { NodePage, NodesPage } from "./pages/nodes/page.js";
import { AppsPage } from "./pages/swarm/apps.js";
import { HistoryPage } from "./pages/swarm/history.js";
import { OverviewPage } from "./pages/swarm/overview.js";
import { Command } from "./ui/command.js";
import { Icon } from "./ui/icon.js";
import { Badge, PageHead } from "./ui/parts.js";
import { Tray } from "./ui/progress.js";
import { Empty, Failure, Loading, Notice } from "./ui/states.js";

/** @type {{ path: string, title: string, icon: import("./ui/icon.js").IconName, show: (rest: string[]) => unknown }[]} */
const sections = [
  { path: "", title: "Overview", icon: "overview", show: () => html`<${OverviewPage} />` },
  {
    path: "apps",
    title: "Apps",
    icon: "apps",
    show: ([app, tab]) => (app ? html`<${AppPage} key=${app} app=${app} tab=${tab ?? ""} />` : html`<${AppsPage} />`),
  },
  { path: "deploy", title: "Deploy", icon: "deploy", show: ([app]) => html`<${DeployPage} key=${app} app=${app} />` },
  {
    path: "nodes",
    title: "Nodes",
    icon: "nodes",
    show: ([key]) => (key ? html`<${NodePage} key=${key} node=${key} />` : html`<${NodesPage} />`),
  },
  { path: "members", title: "Members", icon: "members", show: () => html`<${MembersPage} />` },
  { path: "history", title: "History", icon: "history", show: () => html`<${HistoryPage} />` },
];

/** @param {{ parts: string[] }} props */
function Page({ parts: [first = "", ...rest] }) {
  const [thrown, retry] = useErrorBoundary((error) => console.error(error));
  useEffect(() => thrown && retry(), [path.value]);
  if (thrown)
    return html`<${PageHead} title="This page has failed" about="Please report this." /><${Failure} error=${asCallError(thrown)} />`;
  const section = sections.find((s) => s.path === first);
  return (
    section?.show(rest) ??
    html`<${PageHead} title="No such page" /><${Empty} title="Check the address"><a href=${to()}>Go to the overview</a><//>`
  );
}

/** @param {{ error: import("./core/calls.js").CallError }} props */
function Offline({ error }) {
  if (error.code === consoleGone) {
    return html`<${Notice} tone="bad"><p>form ui has stopped, so this page is out of date. Start it again, and open the new link.</p><${Command} text="form ui" /><//>`;
  }
  if (error.exit === exit.notAllowed) return html`<${Failure} error=${error} /><p class="dim">This page is out of date.</p>`;
  return html`<${Failure} error=${error} /><p class="loading"><span class="spinner" />This page is out of date. The console keeps trying to reach a node.</p>`;
}

/** Keeps rights up to date, and tells if they are limited. The nodes decide, whatever the page knows. */
function KeyBadge() {
  const { data: last, error } = useRead("swarm.rights", {}, { everyMs: rights.value?.own ? 30_000 : 5000, live: false });
  const data = error && (error.exit === exit.notAllowed || !rights.value) ? undefined : last; // other errors change no rights
  useEffect(() => {
    rights.value = data;
    rightsError.value = data ? undefined : error;
  }, [data, error]);
  return data && !data.own && html`<a href=${to("members")} title="See what this key may do"><${Badge} tone="info">limited key<//></a>`;
}

function Console() {
  useEffect(resumeTasks, []);
  const [now, problem, parts] = [useSignal(swarm), useSignal(offline), useSignal(path)];
  const keyProblem = useSignal(rightsError);
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const page = parts.slice(0, 2).join("/");
  const firstPage = useRef(true);
  useLayoutEffect(() => {
    if (!firstPage.current) main.current?.focus({ preventScroll: true }); // so that Tab goes on in the new page
    firstPage.current = false;
    scrollTo(0, 0);
  }, [page]);
  return html`
    <header class="side">
      <button type="button" class="skip" onClick=${() => main.current?.focus()}>Skip to the page</button>
      <a class="brand" href=${to()}><img src="/icon.svg" alt="" /><span>Formation<small>${now?.network}</small></span></a>
      <nav aria-label="Pages">
        ${sections.map(
          (s) =>
            html`<a href=${to(s.path)} aria-current=${s.path === (parts[0] ?? "") ? "page" : undefined}><${Icon} name=${s.icon} />${s.title}</a>`,
        )}
      </nav>
      <div class="status">
        <${Badge} tone=${problem ? "bad" : now ? "good" : "dim"}>${problem ? "offline" : now ? "live" : "connecting"}<//>
        ${session.readOnly && html`<${Badge} tone="info">read-only<//>`}
        ${now && !now.caller.keyless && html`<${KeyBadge} />`}
        <button type="button" class="quiet" onClick=${lock}><${Icon} name="lock" />Lock</button>
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      ${problem ? html`<${Offline} error=${problem} />` : keyProblem && html`<${Failure} error=${keyProblem} />`}
      ${now ? html`<${Page} parts=${parts} />` : !problem && html`<${Loading} what="the swarm" />`}
    </main>
    <${Tray} />
  `;
}

const newLink = "Press Enter in the terminal in which form ui runs, and open the new link.";
const closedTexts = {
  "used-link": ["This link is used up", `A link works once, and only for five minutes. ${newLink}`],
  locked: ["The console is locked", newLink],
  stopped: ["form ui has stopped", "Start it again, and open the new link."],
};

function Root() {
  const state = useSignal(sessionState);
  if (state === "open") return html`<${Console} key=${session.token} />`;
  if (state === "opening") return html`<main class="closed"><${Loading} what="the link" /></main>`;
  const [title, text] = closedTexts[state];
  return html`<main class="closed"><img src="/icon.svg" alt="" /><h1>${title}</h1><p class="dim">${text}</p><${Command} text="form ui" /></main>`;
}

export const showConsole = () => render(html`<${Root} />`, /** @type {HTMLElement} */ (document.getElementById("console")));
