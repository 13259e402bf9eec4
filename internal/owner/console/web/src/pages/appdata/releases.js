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
import { whenRead } from "../../ui/states.js";
import { Differences } from "./differences.js";
import { announced, Effects, SharedVM, ShortID, SilentNodes, silentHosts, whenAppChanges } from "./shared.js";

/** @typedef {import("./shared.js").TabProps} TabProps */

/** @type {Record<string, import("../../ui/parts.js").Tone>} */
const tones = { current: "good", "on trial": "warn", undone: "bad", kept: "info" };

/** @type {Record<string, string>} */
const diskEffects = {
  return: "The disks of that release return. The present disks are set aside for a week.",
  empty: "The replicas get empty disks, so files that changed outside the volumes are gone. The present disks are set aside for a week.",
  stay: "The disks stay as they are.",
};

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
  const showEffects = (/** @type {Go.appdata.RollbackPlan} */ plan) => html`
      <${Effects} effects=${[
        ["Release", `${instance.name} returns to release ${release}, with its files, variables and secrets.`],
        ["Changes", plan.lines.join(", ") || "Nothing differs."],
        ["Disks", diskEffects[plan.disks]],
        [
          "Volumes",
          volumes
            ? html`They return to the last checkpoint of that release, made <${Time} time=${plan.volumes_at} />. Their present content becomes a checkpoint.`
            : "They keep their present content.",
        ],
        ...(plan.left_volumes ?? []).map((path) => [
          path,
          "That release lacks this volume. Its data stays on the node, but the app no longer sees it.",
        ]),
        ...plan.kept_secrets.map((name) => [name, "This secret was set or removed since then, and stays as it is."]),
      ]} />
  `;
  return html`
    <${Question} title="Roll back ${instance.name}?" label="Roll back" command=${rollbackCommand(app, release, volumes)} start=${start}
      disabled=${!check.data} typeName=${check.data && (check.data.disks !== "stay" || volumes) ? instance.name : undefined} onClose=${onClose}>
      ${whenRead(check, "the plan", showEffects)}
      ${(volumes || check.data?.volumes_at) && html`<${Check} needs=${instance.confidential ? "owner" : "volumes"} label="Roll back the volumes too" checked=${volumes} onChange=${setVolumes} />`}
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
      The swarm keeps the last ten releases, and a replaced disk for a week.
    </small>
  `;
  return html`
    <${SharedVM} app=${app} instance=${instance} />
    <${SilentNodes} nodes=${silent} />
    <${Card} title="Releases" command=${form("releases", app)}>${whenRead(reading, "the releases", show)}<//>
    ${reading.data && html`<${Differences} releases=${reading.data} />`}
  `;
}
