// The pieces from which pages are built.
import { useEffect, useState } from "preact/hooks";
import { bytes, fromNow } from "../core/format.js";
import { html, visible } from "../core/html.js";
import { nodeName } from "../core/live.js";
import { to } from "../core/router.js";
import { Command } from "./command.js";
import { Icon } from "./icon.js";

/** @typedef {import("../core/html.js").Children} Children */
/** @typedef {"good" | "bad" | "warn" | "info" | "dim"} Tone */

/**
 * The heading of a page. It also names the browser's tab.
 * @param {{ title: string, badge?: Children, about?: Children, children?: Children }} props children are the page's actions
 */
export function PageHead({ title, badge, about, children }) {
  useEffect(() => {
    document.title = `${visible(title)} · Formation`;
  }, [title]);
  return html`
    <header class="page-head">
      <div><div class="row"><h1>${title}</h1>${badge}</div>${about && html`<p class="dim">${about}</p>`}</div>
      <div class="row">${children}</div>
    </header>
  `;
}

/** @param {{ title: string, command?: string, tools?: Children, children?: Children }} props command prints what the card shows */
export function Card({ title, command, tools, children }) {
  return html`
    <section class="card">
      <header><h2>${title}</h2>${command && html`<${Command} text=${command} />`}${tools && html`<div class="row tools">${tools}</div>`}</header>
      ${children}
    </section>
  `;
}

/** @param {{ tone: Tone, children?: Children }} props */
export function Badge({ tone, children }) {
  return html`<span class="badge ${tone}">${children}</span>`;
}

/** @param {{ status: string, stopped?: boolean, undone: boolean, down: boolean }} props status is that of an instance */
export function AppBadge({ status, stopped, undone, down }) {
  if (down) return html`<${Badge} tone="bad">down<//>`;
  if (undone) return html`<${Badge} tone="warn">release undone<//>`;
  if (status === "FAILURE") return html`<${Badge} tone="bad">failed<//>`;
  if (status === "PENDING") return html`<${Badge} tone="warn">pending<//>`;
  return stopped ? html`<${Badge} tone="dim">stopped<//>` : html`<${Badge} tone="good">running<//>`;
}

/** @param {{ live: string, draining?: boolean }} props */
export function NodeBadge({ live, draining }) {
  if (live === "alive") return draining ? html`<${Badge} tone="info">draining<//>` : html`<${Badge} tone="good">alive<//>`;
  return html`<${Badge} tone=${live === "dead" ? "bad" : "warn"}>${live}<//>`;
}

/** @param {{ node: string }} props a node's key */
export function NodeLink({ node }) {
  return html`<a href=${to("nodes", node)}>${nodeName(node)}</a>`;
}

/**
 * A URL from the swarm. Only http and https become links.
 * @param {{ url: string }} props
 */
export function SiteLink({ url }) {
  if (!/^https?:\/\//.test(url)) return html`<code>${url}</code>`;
  return html`<a class="site" href=${url} target="_blank" rel="noreferrer noopener">${url}<${Icon} name="outside" /></a>`;
}

/** @param {{ time?: string | null }} props */
export function Time({ time }) {
  const [, rerender] = useState({});
  useEffect(() => {
    const timer = setInterval(() => rerender({}), 10_000);
    return () => clearInterval(timer);
  }, []);
  if (!time || time.startsWith("0001-")) return html`<span class="dim">–</span>`;
  return html`<time datetime=${time} title=${new Date(time).toLocaleString()}>${fromNow(time)}</time>`;
}

/**
 * The memory of a VM's process. It includes QEMU, and never falls, so a full meter is no sign of trouble.
 * @param {{ label: string, used: number, guest: number, more?: string }} props
 */
export function MemoryMeter({ label, used, guest, more = "" }) {
  const text = used > guest ? `${bytes(used)} (${bytes(guest)} guest + QEMU)` : `${bytes(used)} of ${bytes(guest)}`;
  return html`<${Meter} label=${label} used=${used} total=${guest} text=${text + more} calm />`;
}

/** @param {{ label: string, used: number, total: number, text: string, calm?: boolean }} props text states the figures */
export function Meter({ label, used, total, text, calm }) {
  const percent = total > 0 ? Math.max(0, Math.min(100, (100 * used) / total)) : 0;
  return html`
    <div class="meter">
      <div role="meter" aria-label=${label} aria-valuenow=${Math.round(percent)} aria-valuetext=${text}>
        <span class=${percent >= 90 && !calm ? "full" : ""} style=${{ width: `${percent}%` }} />
      </div>
      <small>${text}</small>
    </div>
  `;
}

/** @param {{ facts: ([string, Children] | false)[] }} props pairs of a name and a value */
export function Facts({ facts }) {
  return html`<dl class="facts">${facts.map((fact) => fact && html`<div><dt>${fact[0]}</dt><dd>${fact[1]}</dd></div>`)}</dl>`;
}

/** @param {{ label: string, tabs: { title: string, href: string, current: boolean }[] }} props */
export function Tabs({ label, tabs }) {
  return html`
    <nav class="tabs" aria-label=${label}>
      ${tabs.map((tab) => html`<a href=${tab.href} aria-current=${tab.current ? "page" : undefined}>${tab.title}</a>`)}
    </nav>
  `;
}
