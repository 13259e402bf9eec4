// A slider through the swarm's past.
import { useEffect, useRef, useState } from "preact/hooks";
import { html } from "../../core/html.js";
import { nodeName, useRead, useSwarm } from "../../core/live.js";
import { Check } from "../../ui/fields.js";
import { Card, PageHead } from "../../ui/parts.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { SwarmMap } from "./map.js";
import { replay } from "./replay.js";

/** @param {string} time */
const clock = (time) =>
  new Date(time).toLocaleString(undefined, {
    month: "short",
    day: "numeric",
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
    hour12: false,
  });

/** @param {Go.overview.Step} step */
const identify = (step) => `${step.time} ${step.text}`;

/** @param {{ steps: Go.overview.Step[], position: number, go: (position: number) => void }} props */
function StepList({ steps, position, go }) {
  const list = useRef(/** @type {HTMLOListElement | null} */ (null));
  useEffect(() => {
    const [box, current] = [list.current, list.current?.querySelector("[aria-current]")];
    if (box && current instanceof HTMLElement) box.scrollTop = current.offsetTop - (box.clientHeight - current.offsetHeight) / 2;
  }, [position, steps.length]);
  const item = (/** @type {Go.overview.Step} */ step, /** @type {number} */ index) => html`
    <li>
      <button type="button" class=${index >= position ? "later" : ""} aria-current=${index + 1 === position ? "step" : undefined}
        tabindex=${index + 1 === Math.max(position, 1) ? 0 : -1} onClick=${() => go(index + 1)}>
        <time datetime=${step.time}>${clock(step.time)}</time><span>${step.text}</span>
      </button>
    </li>
  `;
  return html`<ol class="steps" ref=${list}>${steps.map(item).reverse()}</ol>`;
}

/** @param {{ timeline: Go.overview.Timeline }} props */
function Player({ timeline: whole }) {
  const others = useSwarm().caller.keyless ? "" : undefined; // an owner's history lacks the replicas of other owners
  const [onlyMoves, setOnlyMoves] = useState(true);
  // The step is remembered by its content, because new events shift the numbers. Without one, the slider follows the present.
  const [chosen, choose] = useState(/** @type {string | undefined} */ (undefined));
  const steps = onlyMoves ? whole.steps.filter((step) => step.effects.length > 0) : whole.steps;
  const position = chosen === undefined ? steps.length : steps.findLastIndex((step) => identify(step) === chosen) + 1;
  const go = (/** @type {number} */ next) => choose(next >= steps.length ? undefined : next <= 0 ? "" : identify(steps[next - 1]));
  const step = steps[position - 1];
  const caption = step?.text ?? "Before the first recorded change";
  const toggle = (/** @type {boolean} */ on) => {
    setOnlyMoves(on);
    choose(undefined);
  };
  return html`
    <div class="beside">
      <${Card} title=${chosen === undefined ? "Now" : step ? clock(step.time) : "At the start"}>
        <div class="row player">
          <button type="button" onClick=${() => go(position - 1)}>Earlier</button>
          <input type="range" min="0" max=${steps.length} value=${position} aria-label="Step of the history" aria-valuetext=${caption}
            onInput=${(/** @type {{ currentTarget: HTMLInputElement }} */ e) => go(e.currentTarget.valueAsNumber)} />
          <button type="button" onClick=${() => go(position + 1)}>Later</button>
        </div>
        <div class="caption" aria-live="polite"><strong>${caption}</strong>${step?.reason && html`<p class="dim">Why: ${step.reason}</p>`}</div>
        <${SwarmMap} nodes=${replay({ ...whole, steps }, position).map((node) => ({ ...node, others }))} />
      <//>
      <${Card} title="Events" command="form events">
        <${Check} label="Only those that change the map" checked=${onlyMoves} onChange=${toggle} />
        <${StepList} steps=${steps} position=${position} go=${go} />
      <//>
    </div>
  `;
}

export function HistoryPage() {
  const { self } = useSwarm();
  const empty = html`<section class="card"><${Empty} title="Nothing has happened yet" icon="history"><p>Deploy an app or add a node, and it appears here.</p><//></section>`;
  const show = (/** @type {Go.overview.Timeline} */ timeline) => html`
    ${timeline.missing.map((text) => html`<${Notice} tone="info"><p>${text}</p><//>`)}
    ${timeline.steps.length ? html`<${Player} timeline=${timeline} />` : empty}
  `;
  return html`
    <${PageHead} title="History" about="Where each replica ran, and why it moved, as ${nodeName(self)} has recorded it." />
    ${whenRead(useRead("swarm.history", {}, { everyMs: 15_000 }), "the history", show)}
  `;
}
