// The first page: what needs attention, the map, the usage and the apps.
import { useMemo, useState } from "preact/hooks";
import { bytes, count, digits } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, offline, useRead, useSwarm } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Card, PageHead } from "../../ui/parts.js";
import { AppsCard, DeployLink } from "./apps.js";
import { Concern } from "./concern.js";
import { SwarmMap } from "./map.js";
import { UsageCard } from "./usage.js";

const severities = ["critical", "warning", "notice"];
const concernsAtFirst = 4;
const moreConcerns = 50;
const appsAtFirst = 8;

/**
 * Compose services that share a VM are one instance.
 * @param {Go.overview.App[]} apps
 */
const distinctInstances = (apps) => [...new Map(apps.toReversed().map((app) => [app.id, app])).values()].reverse();

/**
 * @param {Go.overview.Node} node
 * @param {import("./map.js").Guest[]} own
 */
function describeOthers(node, own) {
  const ownCopies = own.filter((g) => g.copy).length;
  const [replicas, copies] = [node.replicas - (own.length - ownCopies), node.copies - ownCopies];
  const parts = [replicas > 0 && count(replicas, "replica"), copies > 0 && count(copies, "copy", "copies")].filter(Boolean);
  return parts.length > 0 ? `${parts.join(" and ")} of other owners` : "";
}

/** @param {Go.overview.Swarm} swarm */
function mapNodes({ nodes, apps, paths, self, caller }) {
  /** @type {Map<string, import("./map.js").MapNode>} */
  const byKey = new Map(
    nodes.map((n) => [
      n.key,
      {
        key: n.key,
        name: n.name,
        state: n.live === "alive" && n.draining ? "draining" : n.live,
        guests: [],
        note: n.key === self ? "connected" : "",
      },
    ]),
  );
  for (const path of paths) {
    const [node, ms] = [byKey.get(path.to), path.latency_seconds * 1000];
    if (node) node.note = path.relayed ? "relayed" : ms > 0 ? `${ms.toFixed(ms < 10 ? 1 : 0)} ms` : "direct";
  }
  const instances = distinctInstances(apps);
  const label = (/** @type {Go.overview.App} */ app, /** @type {number} */ slot) => (app.wanted > 1 ? `${app.name}/${slot}` : app.name);
  for (const app of instances) {
    for (const r of app.replicas) {
      byKey.get(r.node)?.guests.push({
        app: app.id,
        label: label(app, r.slot),
        trouble: r.ready ? undefined : r.phase === "running" ? "not ready" : r.phase,
      });
    }
  }
  for (const app of instances) {
    for (const c of app.copies) {
      byKey.get(c.node)?.guests.push({
        app: app.id,
        label: label(app, c.slot),
        copy: true,
        trouble: c.state === "in-step" ? undefined : `copy ${c.state}`,
      });
    }
  }
  for (const n of nodes) {
    const shown = byKey.get(n.key);
    // A dead node still counts the replicas that have moved away.
    if (shown) shown.others = caller.keyless ? "" : n.live === "dead" ? undefined : describeOthers(n, shown.guests);
  }
  return [...byKey.values()];
}

/** @param {{ swarm: Go.overview.Swarm }} props */
function Figures({ swarm: { apps, nodes } }) {
  /** @type {<T>(list: T[], of: (item: T) => number) => number} */
  const sum = (list, of) => list.reduce((total, item) => total + of(item), 0);
  const [started, alive] = [apps.filter((app) => !app.stopped), nodes.filter((n) => n.live === "alive")];
  const instances = distinctInstances(started);
  const tile = (/** @type {string} */ title, /** @type {number} */ well, /** @type {number} */ all) =>
    html`<div><dt>${title}</dt><dd class=${well < all ? "warn toned" : ""}>${digits(well)} <small>of ${digits(all)}</small></dd></div>`;
  const free = bytes(sum(alive, (n) => n.free_memory_bytes));
  return html`
    <dl class="figures">
      ${tile("Apps running", started.filter((app) => app.status === "SUCCESS").length, started.length)}
      ${tile(
        "Replicas ready",
        sum(instances, (app) => app.ready),
        sum(instances, (app) => app.wanted),
      )}
      ${tile("Nodes alive", alive.length, nodes.length)}
      <div><dt>Memory free</dt><dd>${free} <small>of ${bytes(sum(alive, (n) => n.memory_bytes))}</small></dd></div>
    </dl>
  `;
}

/** @param {{ concerns: Go.overview.Concern[], keyless: boolean }} props */
function Attention({ concerns, keyless }) {
  const [limit, setLimit] = useState(concernsAtFirst);
  const pageOf = (/** @type {Go.overview.Concern} */ c) => (c.app ? to("apps", keyless ? c.app : c.name) : to("nodes", c.node ?? ""));
  return html`
    <${Card} title="Needs attention" command="form ls --attention">
      <ul class="concerns">${concerns.slice(0, limit).map((c) => html`<${Concern} ...${c} href=${pageOf(c)} />`)}</ul>
      ${concerns.length > limit && html`<p class="row dim"><button type="button" onClick=${() => setLimit(limit + moreConcerns)}>Show more</button>${limit} of ${concerns.length}</p>`}
    <//>
  `;
}

export function OverviewPage() {
  const swarm = useSwarm();
  const nodes = useMemo(() => mapNodes(swarm), [swarm]);
  const duties = useRead("swarm.duties", {}, { everyMs: 30_000, live: false });
  const concerns = [...swarm.attention, ...(duties.data ?? [])].sort(
    (a, b) => severities.indexOf(a.severity) - severities.indexOf(b.severity),
  );
  const open = concerns.length;
  const about = `${open ? count(open, "thing needs", "things need") : "Nothing needs"} attention, as ${nodeName(swarm.self)} sees the swarm.`;
  return html`
    <${PageHead} title="Overview" about=${about}><${DeployLink} /><//>
    <${Figures} swarm=${swarm} />
    ${open > 0 && html`<${Attention} concerns=${concerns} keyless=${swarm.caller.keyless} />`}
    ${duties.error && !offline.value && html`<p class="dim">The state of jobs and backups is unknown: ${duties.error.message}</p>`}
    <div class="beside">
      <${Card} title="Map" command="form node ls"><${SwarmMap} nodes=${nodes} paths=${swarm.paths} /><//>
      <${UsageCard} />
    </div>
    <${AppsCard} first=${appsAtFirst} />
  `;
}
