// The map of a swarm: a ring of cards for a few nodes, a grid of cards for dozens, and dots for more.
import { useState } from "preact/hooks";
import { count } from "../../core/format.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";

/**
 * A replica, or a copy of its data.
 * @typedef {object} Guest
 * @property {string} app an ID
 * @property {string} label
 * @property {boolean} [copy]
 * @property {string} [trouble] a word such as "starting", if it is not ready or not in step
 * @property {"arrived" | "left"} [change] at the chosen step of the history
 */

/**
 * @typedef {object} MapNode
 * @property {string} key
 * @property {string} name
 * @property {string} state alive, draining, suspect, dead or unknown
 * @property {Guest[]} guests
 * @property {string} [note]
 * @property {string} [others] what it has of other owners, in words. It is undefined if that is unknown
 */

/** @typedef {MouseEvent & { currentTarget: Element }} Pointing */

const mostInRing = 8;
const mostCards = 36;
const guestsOnCard = 5;
const colours = 8;
const leastColumns = 32;
const cell = 12; // of a dot, in the units of its picture

/**
 * Returns the class that gives an app the same colour everywhere.
 * @param {string} id
 */
export function appColour(id) {
  return `app-${[...id].reduce((hash, c) => (hash * 31 + c.charCodeAt(0)) % 9973, 0) % colours}`;
}

/**
 * Returns the centre of a card, in percent of the map.
 * @param {number} index
 * @param {number} total
 */
function placeInRing(index, total) {
  if (total <= 2) return { x: total === 1 ? 50 : 24 + 52 * index, y: 50 };
  if (total === 3) return { x: [50, 80, 20][index], y: index ? 76 : 22 };
  const angle = (2 * Math.PI * index) / total - Math.PI / 2;
  return { x: 50 + 37 * Math.cos(angle), y: 50 + 38 * Math.sin(angle) };
}

/** @param {{ node: MapNode, at?: { x: number, y: number }, chosen: string, choose: (app: string) => void }} props */
function NodeCard({ node, at, chosen, choose }) {
  const rank = (/** @type {Guest} */ g) => (g.change ? 0 : g.trouble ? 1 : g.copy ? 3 : 2);
  const guests = node.guests.length > guestsOnCard ? node.guests.toSorted((a, b) => rank(a) - rank(b)) : node.guests;
  const chip = (/** @type {Guest} */ g) => html`
    <li class=${["chip", appColour(g.app), g.copy && "copy", g.trouble && "trouble", g.change, chosen === g.app && "chosen"].filter(Boolean).join(" ")}
      onMouseEnter=${() => choose(g.app)} onMouseLeave=${() => choose("")}>
      ${g.label}${(g.copy || g.trouble || g.change) && html`<small>${g.change ?? g.trouble ?? "copy"}</small>`}
    </li>
  `;
  return html`
    <li class="map-node ${node.state}" style=${at && { left: `${at.x}%`, "--y": `${at.y}cqh` }}>
      <div><span class="glyph" /><a href=${to("nodes", node.key)}>${node.name}</a><small>${node.state === "alive" ? node.note : node.state}</small></div>
      <ul>
        ${guests.slice(0, guestsOnCard).map(chip)}
        ${guests.length > guestsOnCard && html`<li><small>and ${guests.length - guestsOnCard} more</small></li>`}
        ${node.others && html`<li><small>${node.others}</small></li>`}
        ${guests.length === 0 && !node.others && html`<li><small>${node.others === undefined ? "no replica of yours" : "no replica"}</small></li>`}
      </ul>
    </li>
  `;
}

/** @param {{ nodes: MapNode[], paths: Go.overview.Path[] }} props */
function Cards({ nodes, paths }) {
  const [chosen, choose] = useState("");
  const places = new Map(nodes.length <= mostInRing ? nodes.map((n, index) => [n.key, placeInRing(index, nodes.length)]) : []);
  /** @type {(from: string, until: string, kind: string) => unknown} */
  const line = (from, until, kind) => {
    const [a, b] = [places.get(from), places.get(until)];
    return a && b && html`<line class=${kind} x1="${a.x}%" y1="${a.y}%" x2="${b.x}%" y2="${b.y}%" />`;
  };
  const [left, arrived] = ["left", "arrived"].map((change) => nodes.find((n) => n.guests.some((g) => g.change === change)));
  return html`
    <div class=${places.size ? `cards ring of-${nodes.length}` : "cards"}>
      <svg aria-hidden="true">${paths.map((p) => line(p.from, p.to, p.relayed ? "relayed" : "direct"))}${left && arrived && line(left.key, arrived.key, "move")}</svg>
      <ul>${nodes.map((n) => html`<${NodeCard} key=${n.key} node=${n} at=${places.get(n.key)} chosen=${chosen} choose=${choose} />`)}</ul>
    </div>
  `;
}

/**
 * A thousand links would trap the keyboard, so the dots are one picture. The page of nodes has the same as a table.
 * @param {{ nodes: MapNode[] }} props
 */
function Dots({ nodes }) {
  const [index, point] = useState(-1);
  const pointed = nodes[index];
  const columns = Math.max(leastColumns, Math.ceil(Math.sqrt(nodes.length * 2.5)));
  const shapeOf = (/** @type {number} */ n) => {
    const corner = `M${(n % columns) * cell + 2} ${Math.floor(n / columns) * cell + 2}`;
    return nodes[n].state === "dead" || nodes[n].state === "suspect" ? `${corner}m4 0a4 4 0 1 0 .01 0z` : `${corner}h8v8h-8z`;
  };
  /** @type {Map<string, string>} one path for each look, because a thousand elements are slow to draw */
  const paths = new Map();
  nodes.forEach((node, n) => {
    const look = `${node.state} ${node.guests.length ? "busy" : "idle"}`;
    for (const name of node.guests.some((g) => g.change) ? [look, "marked"] : [look]) paths.set(name, (paths.get(name) ?? "") + shapeOf(n));
  });
  const indexAt = (/** @type {Pointing} */ { currentTarget, clientX, clientY }) => {
    const { left, top, width } = currentTarget.getBoundingClientRect();
    return Math.floor(((clientY - top) / width) * columns) * columns + Math.floor(((clientX - left) / width) * columns);
  };
  const open = (/** @type {Pointing} */ event) => nodes[indexAt(event)] && location.assign(to("nodes", nodes[indexAt(event)].key));
  const unwell = nodes.filter((n) => n.state !== "alive").length;
  return html`
    <svg class="dots" viewBox="0 0 ${columns * cell} ${Math.ceil(nodes.length / columns) * cell}" role="img"
      aria-label="${count(nodes.length, "node")}; ${unwell} of them dead, suspect or draining"
      onMouseMove=${(/** @type {Pointing} */ event) => point(indexAt(event))} onMouseLeave=${() => point(-1)} onClick=${open}>
      ${[...paths].map(([look, shape]) => html`<path key=${look} class=${look} d=${shape} />`)}
      ${pointed && html`<path class="marked" d=${shapeOf(index)} />`}
    </svg>
    <p class="dim pointed">
      ${pointed ? [`${pointed.name}: ${pointed.state}`, pointed.note, ...pointed.guests.slice(0, 6).map((g) => g.label), pointed.others].filter(Boolean).join(" · ") : "Point at a node to see what it runs."}
    </p>
  `;
}

/** @param {{ nodes: MapNode[], paths?: Go.overview.Path[] }} props */
export function SwarmMap({ nodes, paths = [] }) {
  const dots = nodes.length > mostCards;
  const keys = [
    !dots && ["replica", "replica"],
    !dots && nodes.some((n) => n.guests.some((g) => g.copy)) && ["copy", "copy of its data"],
    nodes.length <= mostInRing && paths.some((p) => !p.relayed) && ["direct", "direct path"],
    nodes.length <= mostInRing && paths.some((p) => p.relayed) && ["relayed", "relayed path"],
    ...(dots
      ? [
          ["busy", "runs your apps"],
          ["idle", "alive"],
          ["draining", "draining"],
          ["suspect", "suspect"],
          ["dead", "dead"],
        ]
      : []),
  ];
  return html`
    <div class="map">
      ${dots ? html`<${Dots} nodes=${nodes} />` : html`<${Cards} nodes=${nodes} paths=${paths} />`}
      <ul class="legend" aria-label="Legend">${keys.map((key) => key && html`<li><i class=${key[0]} />${key[1]}</li>`)}</ul>
    </div>
  `;
}
