// Loads a page's script when the user first opens that page, so that the overview appears sooner.
import { h } from "preact";
import { asCallError } from "../core/calls.js";
import { html } from "../core/html.js";
import { Signal, useSignal } from "../core/signal.js";
import { Failure, Loading } from "./states.js";

/** A browser never repeats a failed import, so this reloads the tab if form ui answers, at most once a minute. */
async function reloadOnce() {
  const key = "reloaded-at";
  if (Date.now() - Number(sessionStorage.getItem(key)) < 60_000) return;
  const answer = await fetch("/", { cache: "no-store" }).catch(() => undefined); // the page shows the failure
  if (!answer?.ok) return;
  sessionStorage.setItem(key, String(Date.now()));
  location.reload();
}

/**
 * @template {object} Props
 * @param {() => Promise<import("preact").FunctionComponent<Props>>} load
 * @returns {import("preact").FunctionComponent<Props>}
 */
export function lazy(load) {
  /** @type {Signal<import("preact").FunctionComponent<Props>>} */
  const page = new Signal(() => html`<${Loading} what="the page" />`);
  let started = false;
  const failure = (/** @type {unknown} */ thrown) => () =>
    html`<${Failure} error=${Object.assign(asCallError(thrown), { hints: ["check that form ui still runs, and reload this page"] })} />`;
  return function Lazy(props) {
    if (!started) {
      started = true;
      load()
        .catch((thrown) => {
          reloadOnce();
          return failure(thrown);
        })
        .then((loaded) => {
          page.value = loaded;
        });
    }
    return h(useSignal(page), props);
  };
}
