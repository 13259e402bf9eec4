// State that several components share.
import { useLayoutEffect, useState } from "preact/hooks";

/**
 * A value that components can follow.
 * @template T
 */
export class Signal {
  /** @type {Set<() => void>} */
  #followers = new Set();
  #value;

  /** @param {T} value */
  constructor(value) {
    this.#value = value;
  }

  get value() {
    return this.#value;
  }

  set value(next) {
    if (next === this.#value) return;
    this.#value = next;
    for (const follower of [...this.#followers]) follower();
  }

  /**
   * Calls follower after each change, until the returned function is called.
   * @param {() => void} follower
   */
  follow(follower) {
    this.#followers.add(follower);
    return () => void this.#followers.delete(follower);
  }
}

/**
 * Returns a signal's value, and renders the component again when it changes.
 * @template T
 * @param {Signal<T>} signal
 */
export function useSignal(signal) {
  const shown = signal.value;
  const [, rerender] = useState({});
  useLayoutEffect(() => {
    if (signal.value !== shown) rerender({});
    return signal.follow(() => rerender({}));
  }, [signal]);
  return shown;
}
