// The recent events of an app.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Card } from "../../ui/parts.js";
import { whenRead } from "../../ui/states.js";
import { clock } from "./words.js";

const firstEvents = 8;

/** @param {{ app: string, hours: number }} props */
export function EventsCard({ app, hours }) {
  const reading = useRead("app.events", { app, hours }, { live: false });
  const [all, setAll] = useState(false);
  const show = (/** @type {Go.history.PastEvent[]} */ events) => {
    if (events.length === 0) return html`<p class="dim">Nothing has happened in the last ${hours} hours.</p>`;
    return html`
      <ol class="app-events">
        ${(all ? events : events.slice(0, firstEvents)).map((e) => html`<li><time datetime=${e.time}>${clock(e.time)}</time><span>${e.text}</span></li>`)}
      </ol>
      ${events.length > firstEvents && html`<p><button type="button" onClick=${() => setAll(!all)}>${all ? "Show fewer" : "Show earlier events"}</button></p>`}
    `;
  };
  return html`
    <${Card} title="Recent events" command=${form("events", app, ...(hours === 24 ? [] : ["--since", `${hours}h`]))}>
      ${whenRead(reading, "the events", show)}
    <//>
  `;
}
