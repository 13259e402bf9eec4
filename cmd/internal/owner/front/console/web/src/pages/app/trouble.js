// Why an app is not well, and what to do about it.
import { html } from "../../core/html.js";
import { useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Remedy } from "../../ui/command.js";
import { Notice, whenRead } from "../../ui/states.js";
import { Concern } from "../swarm/concern.js";
import { LogLine } from "./log-line.js";
import { sentence } from "./words.js";

/** @param {{ app: string, undone: boolean }} props */
function LastLines({ app, undone }) {
  const reading = useRead("app.failure-log", { app }, { everyMs: undone ? 60_000 : 5000, live: false });
  return whenRead(reading, "its last lines", (lines) => {
    if (lines.length === 0) return undone && html`<p class="dim">The nodes have no output of the failed release.</p>`;
    return html`
      <h3>${undone ? "Last lines before it was undone" : "Last lines of its log"}</h3>
      <div class="log short" tabindex="0" role="group" aria-label="Last lines"><div>${lines.map((line) => html`<${LogLine} line=${line} />`)}</div></div>
    `;
  });
}

/** @param {Go.app.Status} status */
function headline({ instance, undone, ready, down }) {
  if (down) return `${instance.name} is down`;
  if (undone) return `The latest release failed${ready > 0 ? ", so the previous one serves" : ", and the nodes have undone it"}`;
  if (instance.status === "FAILURE") return `${instance.name} has failed`;
  return instance.status === "PENDING" ? `${instance.name} is not ready yet` : `${instance.name} needs attention`;
}

/**
 * Returns what form ls --attention says about an app, without the risks that its owner may have chosen.
 * @param {Go.api.Instance} instance
 */
function useConcerns({ id, name, runs_in }) {
  return useSwarm().attention.filter((c) => c.app === id && [name, runs_in].includes(c.name) && c.severity !== "notice");
}

/** @param {import("./page.js").TabProps} props */
export function Trouble({ app, instance, status }) {
  const { undone } = status;
  const concerns = useConcerns(instance);
  if (instance.status === "SUCCESS" && instance.desired.phase === "stopped") {
    const next = instance.expired ? "Its lifetime has ended. Press Extend to give it a new one." : "Press Start to run it again.";
    return html`<${Notice} tone="info"><p>${instance.name} is stopped. ${next}</p><//>`;
  }
  const isAdvised = (/** @type {Go.advice.Shown} */ hint) =>
    concerns.some((c) => c.remedies.some((r) => (hint.command ? r.command === hint.command : r.text === hint.text)));
  const hints = status.hints.filter((hint) => !isAdvised(hint));
  if (instance.status === "SUCCESS" && !instance.reason && !undone && hints.length + concerns.length === 0) return null;
  const failed = instance.status === "FAILURE" || !!undone;
  const showsLines =
    status.has_log && (failed || instance.replicas.some((r) => (r.phase === "unhealthy" && r.live !== "dead") || r.crash_loop));
  const isReasonTold = concerns.some((c) => c.place || c.text.includes(instance.reason));
  return html`
    <div class="trouble">
      <${Notice} tone=${failed || status.down ? "bad" : "warn"}>
        <h2>${headline(status)}</h2>
        ${concerns.length > 0 && html`<ul class="concerns">${concerns.map((c) => html`<${Concern} ...${c} />`)}</ul>`}
        ${instance.reason && !isReasonTold && html`<p class="lines">${sentence(instance.reason)}</p>`}
        ${undone && !instance.reason.includes(undone) && html`<p class="lines">${sentence(undone)}</p>`}
        ${showsLines && html`<${LastLines} key="${instance.generation} ${undone}" app=${app} undone=${!!undone} />`}
        ${undone && status.has_data && html`<p>Its data was not rolled back, so it has whatever the failed release wrote.</p>`}
        <ul class="remedies">${hints.map((hint) => html`<${Remedy} ...${hint} />`)}</ul>
        ${
          (failed || status.stranded) &&
          html`<p class="row">
            ${status.has_log && html`<a class="button" href=${to("apps", app, "logs")}>Read the logs</a>`}
            ${undone && html`<a class="button" href=${to("apps", app, "releases")}>Roll back in Releases</a>`}
            ${status.stranded && html`<a class="button" href=${to("apps", app, "data")}>Restore a backup</a>`}
            ${status.fixable && html`<a class="button" href=${to("deploy", app)}>Deploy a fix</a>`}
          </p>`
        }
      <//>
    </div>
  `;
}
