// The releases and commits of an app, and the way back to them.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Ask, Question } from "../../ui/action.js";
import { Check } from "../../ui/fields.js";
import { Badge, Card, Time } from "../../ui/parts.js";
import { PlanLines, whyNoPlan } from "../../ui/plan.js";
import { whenRead } from "../../ui/states.js";
import { Differences } from "./differences.js";
import { announced, SharedVM, ShortID, SilentNodes, silentHosts, whenAppChanges } from "./shared.js";

/** @typedef {import("./shared.js").TabProps} TabProps */

/** @type {Record<string, import("../../ui/parts.js").Tone>} */
const tones = { current: "good", "on trial": "warn", undone: "bad", kept: "info" };

/**
 * @param {string} app
 * @param {number} release
 */
const rollbackCommand = (app, release, volumes = false) => form("rollback", app, "--release", release, volumes && "--volumes", "--wait");

/** @param {import("./shared.js").DialogProps & { release: number }} props */
function Rollback({ app, instance, release, onClose }) {
  const [volumes, setVolumes] = useState(false);
  const request = { app, release, volumes };
  const check = useRead("releases.plan", request, { once: true });
  const start = () => announced(startTask(`Roll back ${instance.name}`, "releases.rollback", request));
  const showPlan = (/** @type {Go.appdata.RollbackPlan} */ { plan, changes }) => html`
    <${PlanLines} plan=${plan} />
    ${changes.length > 1 && html`<details><summary>All changes</summary><p class="lines">${changes.join("\n")}</p></details>`}
  `;
  return html`
    <${Question} title="Roll back ${instance.name}?" label="Roll back" command=${rollbackCommand(app, release, volumes)} start=${start}
      whyNot=${whyNoPlan(check)} typeName=${check.data && (check.data.replaces_disk || volumes) ? instance.name : undefined} onClose=${onClose}>
      ${whenRead(check, "the plan", showPlan)}
      ${(volumes || check.data?.has_checkpoint) && html`<${Check} needs=${instance.confidential ? "owner" : "volumes"} label="Roll back the data too" checked=${volumes} onChange=${setVolumes} />`}
    <//>
  `;
}

/** @param {TabProps & { release: Go.rollback.Release, isLatest: boolean }} props */
function Release({ app, instance, release, isLatest }) {
  const { number, author } = release;
  const started = release.state === "current" && instance.replicas.find((r) => r.pack === release.pack)?.started_at;
  return html`
    <li class=${tones[release.state] ?? "earlier"}>
      <div>
        <div class="row">
          ${release.image && html`<strong class="lines" title=${release.image}>${release.image.split("@")[0]}</strong>`}
          <strong><${ShortID} id=${release.pack} /></strong>
          <${Badge} tone=${tones[release.state] ?? "dim"}>${release.state}<//>
          <span class="dim">${release.is_commit ? "commit" : "release"} ${number || ""}</span>
        </div>
        ${release.summary && html`<p class="lines">${release.summary}</p>`}
        ${release.message && html`<p class="lines">${release.message}</p>`}
        ${
          release.why &&
          html`<p class="lines toned">The nodes have undone it: ${release.why}</p><p><a href=${to("apps", app, "logs")}>Read its logs</a></p>`
        }
        <small class="details">
          ${author && html`<span>signed by ${author === instance.owner ? "the owner" : release.author_name || html`<${ShortID} id=${author} />`}</span>`}
          ${release.time && html`<span>${release.verb} <${Time} time=${release.time} /></span>`}
          ${started && html`<span>started <${Time} time=${started} /></span>`}
          ${release.back > 0 && html`<span>no record; to return to its files: <code>${form("disk", "rollback", app, release.back)}</code></span>`}
        </small>
      </div>
      ${
        number > 0 &&
        !isLatest &&
        release.state !== "undone" &&
        html`<${Ask} needs="deploy" label="Roll back" compact command=${rollbackCommand(app, number)}
          ask=${(/** @type {() => void} */ close) => html`<${Rollback} app=${app} instance=${instance} release=${number} onClose=${close} />`} />`
      }
    </li>
  `;
}

/** @param {TabProps} props */
export function ReleasesTab({ app, instance }) {
  const reading = useRead("releases.list", { app }, whenAppChanges(instance, 60_000));
  const silent = silentHosts(instance);
  const show = (/** @type {Go.rollback.Release[]} */ list) => html`
    <ol class="releases">
      ${list.map((r, n) => html`<${Release} key=${`${r.pack} ${r.number}`} isLatest=${n === 0} app=${app} instance=${instance} release=${r} />`)}
    </ol>
    <small>
      ${list.length === 1 && silent.length === 0 && html`Earlier releases appear here after you <a href=${to("deploy", app)}>deploy again</a>. `}
      The swarm keeps the last ten releases. The tab Data lists the disks that were set aside.
    </small>
  `;
  return html`
    <${SharedVM} app=${app} instance=${instance} />
    <${SilentNodes} nodes=${silent} />
    <${Card} title="Releases" command=${form("releases", app)}>${whenRead(reading, "the releases", show)}<//>
    ${reading.data && html`<${Differences} releases=${reading.data} />`}
  `;
}
