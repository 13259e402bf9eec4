// The swarm as it is now, and reads that repeat themselves when it changes.
import { useEffect, useState } from "preact/hooks";
import { asCallError, exit, follow, read } from "./calls.js";
import { Signal, useSignal } from "./signal.js";

/** @typedef {import("./calls.js").CallError} CallError */

/** @type {Signal<Go.overview.Swarm | undefined>} */
export const swarm = new Signal(undefined);
/** @type {Signal<CallError | undefined>} why swarm is not up to date */
export const offline = new Signal(undefined);
/** @type {Signal<Go.client.Rights | undefined>} those of the console's key, once they are known */
export const rights = new Signal(undefined);
/** @type {Signal<CallError | undefined>} why there are no rights, as for a revoked key */
export const rightsError = new Signal(undefined);
/** Counts the actions of this tab that have ended. */
export const actionsEnded = new Signal(0);

/** Keeps swarm up to date, until the returned function is called. */
export function followSwarm() {
  const stop = follow(
    "swarm.follow",
    {},
    (latest) => {
      swarm.value = latest;
      offline.value = undefined;
    },
    (error) => {
      offline.value = error;
    },
  );
  return () => {
    stop();
    swarm.value = offline.value = undefined;
  };
}

/** Returns the swarm. The shell shows a page only when there is one. */
export function useSwarm() {
  return /** @type {Go.overview.Swarm} */ (useSignal(swarm));
}

/** @type {WeakMap<Go.overview.Swarm, Map<string, string>>} */
const namesBySwarm = new WeakMap();

/**
 * Returns the name of a node as form shows it.
 * @param {string} key
 */
export function nodeName(key) {
  const now = swarm.value;
  if (now && !namesBySwarm.has(now)) namesBySwarm.set(now, new Map(now.nodes.map((n) => [n.key, n.name])));
  return (now && namesBySwarm.get(now)?.get(key)) ?? `…${key.slice(-8)}`;
}

/**
 * @template T
 * @typedef {{ data?: T, error?: CallError }} Reading both are absent while it loads; after an error, data is the last result
 */

/**
 * Reads a route: now, after each action, and every few seconds. With live, also when the swarm changes.
 * It never has two calls open, and it rests while the tab is hidden.
 * @template {keyof Reads} Name
 * @param {Name} name
 * @param {Reads[Name]["input"]} input
 * @param {{ everyMs?: number, live?: boolean, changes?: string | number, once?: boolean }} [options] turn live off for a read that is slow
 *   or leaves events; another value of changes repeats the read, and keeps the last result meanwhile; once never repeats it
 * @returns {Reading<Reads[Name]["result"]>}
 */
export function useRead(name, input, { once = false, everyMs = once ? Number.POSITIVE_INFINITY : 5000, live = !once, changes } = {}) {
  const call = `${name} ${JSON.stringify(input)}`;
  const [state, setState] = useState(/** @type {Reading<Reads[Name]["result"]> & { call: string }} */ ({ call }));
  useEffect(() => {
    const ended = new AbortController();
    let [busy, outdated] = [false, false];
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    const load = async () => {
      outdated = busy || document.hidden;
      if (outdated) return;
      busy = true;
      clearTimeout(timer);
      const next = await read(name, input, ended.signal).then(
        (data) => ({ data, error: undefined }),
        (error) => ({ error: asCallError(error) }),
      );
      if (ended.signal.aborted) return;
      busy = false;
      setState((last) => ({ ...(last.call === call ? last : {}), ...next, call }));
      const pause = next.error?.exit === exit.unreachable ? Math.min(everyMs, 5000) : everyMs; // the console may soon have another node
      if (outdated || Number.isFinite(everyMs)) timer = setTimeout(load, outdated ? 250 : pause);
    };
    load();
    document.addEventListener("visibilitychange", () => outdated && load(), { signal: ended.signal });
    const unfollow = [once ? () => {} : actionsEnded.follow(load), live ? swarm.follow(load) : () => {}];
    return () => {
      ended.abort();
      clearTimeout(timer);
      for (const stop of unfollow) stop();
    };
  }, [call, everyMs, live, changes]);
  return state.call === call ? state : {};
}
