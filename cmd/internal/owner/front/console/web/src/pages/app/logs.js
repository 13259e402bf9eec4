// An app's output, live.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { exit, follow } from "../../core/calls.js";
import { count, form, short } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Field } from "../../ui/fields.js";
import { Badge, Card } from "../../ui/parts.js";
import { Empty, Failure, Loading, Notice } from "../../ui/states.js";
import { LogLine } from "./log-line.js";
import { slotsOf } from "./words.js";

/** @typedef {{ app: string, slot: number | null, pack: string, search: string }} Query */
/** @typedef {{ rows?: unknown[], total: number, warnings: string[], error?: import("../../core/calls.js").CallError }} Log */

const maxLines = 1000; // as in the Go package
const typingPauseMs = 350;
const drawPauseMs = 50;
const endSlackPixels = 24;
/** @type {Log} */
const noLog = { total: 0, warnings: [] };

/**
 * Follows a log. A row is made once, so that Preact skips it from then on.
 * @param {Query} query
 * @param {boolean} showSlot
 */
function useLog(query, showSlot) {
  const [log, setLog] = useState(noLog);
  useEffect(() => {
    let [key, next] = [0, log];
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    // Under a flood, batches arrive faster than a slow machine draws them, so it draws only the latest state.
    const show = (/** @type {Log} */ latest) => {
      next = latest;
      timer ??= setTimeout(() => {
        timer = undefined;
        setLog(next);
      }, drawPauseMs);
    };
    const stop = follow(
      "app.logs",
      query,
      ({ lines, skipped, warnings }, first) => {
        const added = lines.map((line) => html`<${LogLine} key=${key++} line=${line} search=${query.search} showSlot=${showSlot} />`);
        const last = first ? noLog : next; // a new stream repeats the stored lines
        show({
          rows: [...(last.rows ?? []), ...added].slice(-maxLines),
          total: last.total + skipped + lines.length,
          warnings: [...new Set([...last.warnings, ...warnings])].slice(-3),
        });
      },
      (error) => {
        if (error.exit === exit.notAllowed) stop();
        show({ ...next, error });
      },
    );
    return () => {
      stop();
      clearTimeout(timer);
    };
  }, [showSlot]);
  return log;
}

/** @param {{ query: Query, showSlot: boolean }} props it needs a new key for a new query */
function LogView({ query, showSlot }) {
  const latest = useLog(query, showSlot);
  const [paused, setPaused] = useState(/** @type {Log | undefined} */ (undefined));
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const { rows, total } = paused ?? latest;
  useLayoutEffect(() => {
    if (!paused) box.current?.scrollTo(0, 0); // the box is reversed, so 0 is its end
  }, [paused]);
  const onScroll = () => setPaused((was) => (-(box.current?.scrollTop ?? 0) > endSlackPixels ? (was ?? latest) : undefined));
  if (!rows) return latest.error ? html`<${Failure} error=${latest.error} />` : html`<${Loading} what="the log" />`;
  const noun = query.search ? "matching line" : "line";
  const empty = query.search
    ? html`<${Empty} title="No line matches"><p>The search covers all lines that the nodes keep. Try fewer letters.</p><//>`
    : html`<${Empty} title="No output"><p>${query.pack ? "The nodes keep no line of this release." : "Lines appear here as soon as the app prints them."}</p><//>`;
  const state = paused
    ? html`<button type="button" onClick=${() => setPaused(undefined)}>Resume</button>Paused, ${count(Math.max(0, latest.total - total), `new ${noun}`)}`
    : !query.pack && !latest.error && html`<${Badge} tone="good">live<//>`;
  return html`
    ${latest.error && html`<${Failure} error=${latest.error} />`}
    ${latest.warnings.length > 0 && html`<${Notice} tone="warn">${latest.warnings.map((text) => html`<p class="lines">${text}</p>`)}<//>`}
    ${rows.length === 0 ? empty : html`<div class="log" ref=${box} onScroll=${onScroll} tabindex="0" role="group" aria-label="Log"><div>${rows}</div></div>`}
    <p class="row dim log-state">
      ${state}
      <span>${rows.length < maxLines ? count(rows.length, noun) : `The last ${count(maxLines, noun)}${query.search ? "" : "; search to find earlier ones"}`}</span>
    </p>
  `;
}

/** @param {import("./page.js").TabProps} props */
export function LogsTab({ app, instance, status }) {
  const [[slot, setSlot], [pack, setPack]] = [useState(""), useState("")];
  const [[typed, setTyped], [search, setSearch]] = [useState(""), useState("")];
  useEffect(() => {
    const timer = setTimeout(() => setSearch(typed), typingPauseMs);
    return () => clearTimeout(timer);
  }, [typed]);
  const earlier = useRead("app.earlier-releases", { app }, { everyMs: 60_000, live: false });
  const releases = new Map([["", "All releases, live"]]);
  releases.set(instance.pack, `${status.undone && earlier.data?.length ? "Failed" : "Latest"} release`);
  for (const [n, cid] of (earlier.data ?? []).entries()) releases.set(cid, n === 0 ? "Previous release" : `Earlier: ${short(cid)}`);
  if (!releases.has(pack)) releases.set(pack, short(pack));
  const slots = slotsOf(instance);
  const query = { app, slot: slot ? Number(slot) : null, pack, search };
  const which = pack ? ["--pack", pack] : ["-f"];
  return html`
    <${Card} title="Logs" command=${form("logs", "-t", ...which, ...(search ? [] : ["-n", maxLines]), slot ? `${app}/${slot}` : app)}>
      <div class="fields log-fields">
        <${Field} label="Search" type="search" placeholder="Text in any line that the nodes keep" value=${typed} onChange=${setTyped} />
        <${Field} label="Replica" value=${slot} onChange=${setSlot} options=${[["", "All replicas"], ...slots.map((n) => [`${n}`, `${instance.name}/${n}`])]} />
        <${Field} label="Release" value=${pack} onChange=${setPack} options=${[...releases]}
          help=${earlier.error && "Earlier releases cannot be listed now."} />
      </div>
      <${LogView} key=${JSON.stringify(query)} query=${query} showSlot=${!slot && slots.length > 1} />
    <//>
  `;
}
