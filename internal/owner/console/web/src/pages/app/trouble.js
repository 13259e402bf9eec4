// Why an app is not well, and what to do about it.
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Remedy } from "../../ui/command.js";
import { Notice, whenRead } from "../../ui/states.js";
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
function headline({ instance, undone, ready }) {
  if (undone) return `The latest release failed${ready > 0 ? ", so the previous one serves" : ", and the nodes have undone it"}`;
  if (instance.status === "FAILURE") return `${instance.name} has failed`;
  return instance.status === "PENDING" ? `${instance.name} is not ready yet` : `${instance.name} runs, with a remark`;
}

/** @param {import("./page.js").TabProps} props */
export function Trouble({ app, instance, status }) {
  const { undone, hints } = status;
  if (instance.status === "SUCCESS" && instance.desired.phase === "stopped")
    return html`<${Notice} tone="info"><p>${instance.name} is stopped, and keeps its disks. Press Start to run it again.</p><//>`;
  if (instance.status === "SUCCESS" && !instance.reason && !undone && hints.length === 0) return null;
  const failed = instance.status === "FAILURE" || !!undone;
  const showsLines = status.has_log && (failed || instance.replicas.some((r) => r.phase === "unhealthy" || r.crash_loop));
  return html`
    <div class="trouble">
      <${Notice} tone=${failed ? "bad" : "warn"}>
        <h2>${headline(status)}</h2>
        ${instance.reason && html`<p class="lines">${sentence(instance.reason)}</p>`}
        ${undone && !instance.reason.includes(undone) && html`<p class="lines">${sentence(undone)}</p>`}
        ${showsLines && html`<${LastLines} key="${instance.generation} ${undone}" app=${app} undone=${!!undone} />`}
        ${undone && status.has_volumes && html`<p>Its volumes were not rolled back, so they have whatever the failed release wrote.</p>`}
        <ul class="remedies">
          ${hints.map((hint) => html`<${Remedy} ...${hint} />`)}
          ${undone && html`<${Remedy} text="to keep the previous release for good" command=${form("disk", "rollback", app)} />`}
        </ul>
        ${
          failed &&
          html`<p class="row">
            ${status.has_log && html`<a class="button" href=${to("apps", app, "logs")}>Read the logs</a>`}
            ${undone && html`<a class="button" href=${to("apps", app, "releases")}>Roll back in Releases</a>`}
            <a class="button" href=${to("deploy", app)}>Deploy a fix</a>
          </p>`
        }
      <//>
    </div>
  `;
}
