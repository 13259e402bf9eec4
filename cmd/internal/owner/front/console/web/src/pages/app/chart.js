// A chart of lines over time. It loads its library on first use.
import { useEffect, useRef, useState } from "preact/hooks";
import { asCallError } from "../../core/calls.js";
import { html, visible } from "../../core/html.js";
import { Failure } from "../../ui/states.js";
import { loadStylesheet } from "./stylesheet.js";

/**
 * @typedef {object} ChartProps
 * @property {number[]} times in seconds; they span the axis
 * @property {{ label: string, colour: number, dashed: boolean, values: (number | null)[] }[]} lines
 * @property {(value: number) => string} format
 * @property {number} least the lowest top of the axis
 * @property {boolean} binary the values are bytes
 */

const height = 170;
const colours = ["--up", "--copy", "--draining", "--warn", "--good", "--bad"];
const binarySteps = Array.from({ length: 60 }, (_, power) => 2 ** power);
const darkScheme = matchMedia("(prefers-color-scheme: dark)");
const token = (/** @type {string} */ name) => getComputedStyle(document.documentElement).getPropertyValue(name);
const timeOfDay = (/** @type {number} */ seconds) => new Date(seconds * 1000).toTimeString().slice(0, 5);

/**
 * Colours are functions, so that each drawing uses the present scheme.
 * @param {ChartProps} props
 * @param {number} width
 * @returns {import("uplot").Options}
 */
function optionsFor({ lines, format, least, binary }, width) {
  const axis = { stroke: () => token("--dim"), font: "11px system-ui, sans-serif", ticks: { show: false } };
  return {
    width,
    height,
    padding: [8, 16, 0, 0],
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { range: (_, _min, max) => [0, Math.max(least, 1.15 * (max ?? 0))] } },
    axes: [
      { ...axis, size: 26, space: 70, grid: { show: false }, values: (_, ticks) => ticks.map(timeOfDay) },
      {
        ...axis,
        size: 70,
        grid: { stroke: () => token("--faint"), width: 1 },
        values: (_, ticks) => ticks.map(format),
        ...(binary && { incrs: binarySteps }),
      },
    ],
    series: [
      { label: "At", value: (_, seconds) => (seconds === null ? "–" : timeOfDay(seconds)) },
      ...lines.map(({ label, colour, dashed }) => {
        const stroke = () => token(colours[colour % colours.length]);
        /** @type {import("uplot").Series} */
        const series = {
          label: visible(label),
          stroke,
          width: 1.75,
          dash: dashed ? [5, 4] : [],
          points: { show: false, size: 5, fill: stroke, filter: (plot, n) => lonePoints(plot.data[n]) },
          value: (_, value) => (value === null ? "–" : format(value)),
        };
        return series;
      }),
    ],
  };
}

/**
 * Returns the indexes of the values that no line reaches.
 * @param {ArrayLike<number | null | undefined>} values
 */
function lonePoints(values) {
  const has = (/** @type {number} */ n) => typeof values[n] === "number";
  return [...Array(values.length).keys()].filter((n) => has(n) && !has(n - 1) && !has(n + 1));
}

/** @param {ChartProps} props the caller states the figures in text too */
export function Chart(props) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const [plot, setPlot] = useState(/** @type {import("uplot") | undefined} */ (undefined));
  const [error, setError] = useState(/** @type {import("../../core/calls.js").CallError | undefined} */ (undefined));
  useEffect(() => {
    const box = /** @type {HTMLElement} */ (element.current);
    const ended = new AbortController();
    const draw = async () => {
      const [{ default: uPlot }] = await Promise.all([import("uplot"), loadStylesheet("/lib/uplot.css")]);
      if (ended.signal.aborted) return;
      const made = new uPlot(optionsFor(props, box.clientWidth), [[], ...props.lines.map(() => [])], box);
      const resizes = new ResizeObserver(() => made.setSize({ width: box.clientWidth, height }));
      resizes.observe(box);
      darkScheme.addEventListener("change", () => made.redraw(true, true), { signal: ended.signal });
      ended.signal.addEventListener("abort", () => {
        resizes.disconnect();
        made.destroy();
      });
      setPlot(made);
    };
    draw().catch((thrown) => setError(asCallError(thrown)));
    return () => {
      ended.abort();
      setPlot(undefined);
    };
  }, [props.lines.map((line) => line.label).join()]);
  useEffect(() => {
    if (plot?.series.length === props.lines.length + 1) plot.setData([props.times, ...props.lines.map((line) => line.values)]);
  }, [plot, props.times, props.lines]);
  return html`${error && html`<${Failure} error=${error} />`}<div class="chart" ref=${element} aria-hidden="true" />`;
}
