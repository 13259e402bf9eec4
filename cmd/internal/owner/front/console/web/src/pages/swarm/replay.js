// Computes the map at a step of the history.

/** @typedef {import("./map.js").MapNode} MapNode */

/**
 * Returns the nodes after the first steps of a timeline, and marks what the last of those steps has changed.
 * @param {Go.overview.Timeline} timeline
 * @param {number} steps
 * @returns {MapNode[]}
 */
export function replay({ start, steps: all, names }, steps) {
  const nodes = new Map(start.nodes.map((n) => [n.key, { ...n }]));
  const idOf = (/** @type {{ app?: string, slot: number, node: string }} */ p) => `${p.app} ${p.slot} ${p.node}`;
  const placed = new Map(start.replicas.map((p) => [idOf(p), p]));
  for (const effect of all.slice(0, steps).flatMap((step) => step.effects)) {
    const { kind, node: key, app = "", slot } = effect;
    const node = nodes.get(key);
    if (kind === "arrived") placed.set(idOf(effect), { app, slot, node: key });
    else if (kind === "left") placed.delete(idOf(effect));
    else if (kind === "joined") nodes.set(key, { key, dead: false, draining: false });
    else if (kind === "removed") nodes.delete(key);
    else if (node && (kind === "died" || kind === "returned")) node.dead = kind === "died";
    else if (node && (kind === "draining" || kind === "undrained")) node.draining = kind === "draining";
  }

  /** @type {Map<string, MapNode>} */
  const shown = new Map();
  for (const { key, dead, draining } of nodes.values()) {
    shown.set(key, { key, name: names[key] ?? key, state: dead ? "dead" : draining ? "draining" : "alive", guests: [] });
  }
  const scaled = new Set([...placed.values()].filter((p) => p.slot > 0).map((p) => p.app));
  /** @type {(p: { app?: string, slot: number, node: string }, change?: "arrived" | "left") => void} */
  const show = ({ app = "", slot, node }, change) => {
    shown.get(node)?.guests.push({ app, label: (names[app] ?? app) + (scaled.has(app) || slot > 0 ? `/${slot}` : ""), change });
  };
  const last = all[steps - 1]?.effects ?? [];
  const arrived = new Set(last.filter((effect) => effect.kind === "arrived").map(idOf));
  for (const [id, p] of placed) show(p, arrived.has(id) ? "arrived" : undefined);
  for (const effect of last.filter(({ kind }) => kind === "left")) show(effect, "left");
  return [...shown.values()].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}
