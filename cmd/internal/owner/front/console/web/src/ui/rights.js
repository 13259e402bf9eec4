// Whether the console's key may use a button. The nodes decide, whatever the page knows.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { offline, rights, rightsError, swarm } from "../core/live.js";
import { session } from "../core/session.js";
import { useSignal } from "../core/signal.js";

/**
 * The right that a button needs. "owner" is the owner's own key, and "volumes" the scope all. "nothing" suits a
 * button that its page shows only to those who may use it, such as a node's operator.
 * @typedef {"owner" | "volumes" | "deploy" | "shell" | "nothing"} Need
 */

/** @typedef {{ name: string, owner?: string }} App name is that of the instance, and not of a service in it */

/** The app that the buttons below it act on. Without one, a right to any app is enough. */
export const ButtonsApp = createContext(/** @type {App | undefined} */ (undefined));

/**
 * @param {Need} need
 * @param {Go.client.Rights} may those of a limited key
 * @param {App} [app]
 */
function whyLimitedKeyMayNot(need, may, app) {
  if (need === "owner") return "Only the owner's own key may do this";
  if (may.volumes) return undefined;
  if (need === "volumes") return "This key lacks the scope all";
  const names = (need === "deploy" ? may.deploys : may.shells) ?? [];
  return (app ? names.includes(app.name) : names.length > 0) ? undefined : `This key lacks the scope ${need}:${app?.name ?? "APP"}`;
}

/**
 * Returns why this console may not do something, or undefined if it may.
 * @param {Need} need
 */
export function useWhyNot(need) {
  const [may, app, isOffline] = [useSignal(rights), useContext(ButtonsApp), !!useSignal(offline)];
  const error = useSignal(rightsError);
  const caller = swarm.value?.caller; // it stays the same while the console runs
  if (session.readOnly) return "This console is read-only";
  if (isOffline) return "The console is offline";
  if (need === "nothing") return undefined;
  if (caller?.keyless) return "This console has no key to sign with";
  if (app?.owner && app.owner !== caller?.owner) return "This app has another owner";
  if (error) return [error.message, ...error.hints.map(({ text, command }) => (command ? `${text}: ${command}` : text))].join("; ");
  if (!may) return "The rights of this key are not known yet";
  return may.own ? undefined : whyLimitedKeyMayNot(need, may, app);
}
