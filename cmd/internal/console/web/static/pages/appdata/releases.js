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

const keptVariables = "Those that you have set keep their present values. Those in the image or Formfile go back.";

/**
 * @param {string} app
 * @param {Go.client.RollbackStep} step
 */
const rollbackCommand = (app, step, volumes = false) =>
  form("manage", "rollback", app, step.back > 1 && step.back, volumes && "--volumes", "--wait");

/** @param {import("./shared.js").DialogProps & { step: Go.client.RollbackStep }} props */
function Rollback({ app, instance, step, onClose }) {
  const [wanted, setVolumes] = useState(false);
  const volumes = wanted && step.has_volumes;
  const request = { app, back: step.back, pack: step.pack, volumes };
  const check = useRead("releases.plan", request, { once: true });
  const start = () => announced(startTask(`Roll back ${instance.name}`, "releases.rollback", request));
  const replicas = check.data?.replicas ?? instance.desired.replicas;
  const effects = html`
      <${Effects} effects=${[
        [
          "Release",
          html`${instance.name} returns to <${ShortID} id=${step.pack} />${step.is_fallback ? ", and gives up its latest release." : ", and restarts."}`,
        ],
        ...(replicas === instance.desired.replicas
          ? []
          : [["Replicas", `Their number changes from ${instance.desired.replicas} to ${replicas}, as that release asks.`]]),
        ["Disks", diskEffects[step.disks]],
        [
          "Volumes",
          volumes
            ? html`They return to the last checkpoint of that release, made <${Time} time=${step.volumes_at} />. Their present content becomes a checkpoint.`
            : "They keep their present content.",
        ],
        ...(check.data?.left_volumes ?? []).map((path) => [
          path,
          "That release lacks this volume. Its data stays on the node, but the app no longer sees it.",
        ]),
        ["Variables and secrets", step.is_fallback ? "Those that the latest release has changed go back too." : keptVariables],
      ]} />
  `;
  return html`
    <${Question} title="Roll back ${instance.name}?" label="Roll back" command=${rollbackCommand(app, step, volumes)} start=${start}
      disabled=${!check.data} typeName=${check.data && (step.disks !== "stay" || volumes) ? instance.name : undefined} onClose=${onClose}>
      ${whenRead(check, "the plan", () => effects)}
      ${step.has_volumes && html`<${Check} needs=${instance.confidential ? "owner" : "volumes"} label="Roll back the volumes too" checked=${volumes} onChange=${setVolumes} />`}
    <//>
  `;
}

/** @param {TabProps & { release: Go.client.Release }} props */
function Release({ app, instance, release }) {
  const { rollback: step, author } = release;
  const started = release.state === "current" && instance.replicas.find((r) => r.pack === release.pack)?.started_at;
  return html`
    <li class=${tones[release.state] ?? "earlier"}>
      <div>
        <div class="row">
          ${release.image && html`<strong class="lines" title=${release.image}>${release.image.split("@")[0]}</strong>`}
          <strong><${ShortID} id=${release.pack} /></strong>
          <${Badge} tone=${tones[release.state] ?? "dim"}>${release.state}<//>
          <span class="dim">${release.is_commit ? "commit" : "release"}</span>
        </div>
        ${release.message && html`<p class="lines">${release.message}</p>`}
        ${
          release.why &&
          html`<p class="lines toned">The nodes have undone it: ${release.why}</p><p><a href=${to("apps", app, "logs")}>Read its logs</a></p>`
        }
        <small class="details">
          ${author && html`<span>signed by ${author === instance.owner ? "the owner" : release.author_name || html`<${ShortID} id=${author} />`}</span>`}
          ${release.stored ? html`<span>built or fetched <${Time} time=${release.stored} /></span>` : html`<span>not on this machine</span>`}
          ${started && html`<span>started <${Time} time=${started} /></span>`}
          ${step?.ran_until && html`<span>replaced <${Time} time=${step.ran_until} /></span>`}
        </small>
      </div>
      ${
        step &&
        html`<${Ask} needs="deploy" label="Roll back" compact command=${rollbackCommand(app, step)}
          ask=${(/** @type {() => void} */ close) => html`<${Rollback} app=${app} instance=${instance} step=${step} onClose=${close} />`} />`
      }
    </li>
  `;
}

/** @param {TabProps} props */
export function ReleasesTab({ app, instance }) {
  const reading = useRead("releases.list", { app }, whenAppChanges(instance, 60_000));
  const silent = silentHosts(instance);
  const show = (/** @type {Go.client.Release[]} */ list) => html`
    <ol class="releases">
      ${list.map((r, n) => html`<${Release} key=${`${r.pack} ${n === 0}`} app=${app} instance=${instance} release=${r} />`)}
    </ol>
    <small>
      ${list.length === 1 && silent.length === 0 && html`Earlier releases appear here after you <a href=${to("deploy", app)}>deploy again</a>. `}
      Rollback reaches the releases whose disks were replaced within the last week. To undo a change of settings, deploy the earlier ones.
    </small>
  `;
  return html`
    <${SharedVM} app=${app} instance=${instance} />
    <${SilentNodes} nodes=${silent} />
    <${Card} title="Releases" command=${form("manage", "history", app)}>${whenRead(reading, "the releases", show)}<//>
    ${reading.data && html`<${Differences} releases=${reading.data} />`}
  `;
}
