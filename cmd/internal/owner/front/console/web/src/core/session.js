// The token of this tab. It lives in sessionStorage, which belongs to one port, unlike a cookie.
import { Signal } from "./signal.js";

/** @type {Signal<"opening" | "open" | "used-link" | "locked" | "stopped">} */
export const sessionState = new Signal("opening");
export const session = { token: sessionStorage.getItem("token") ?? "", readOnly: false, flags: /** @type {Go.console.Flag[]} */ ([]) };

const activityPauseMs = 20_000;
const otherTabsWaitMs = 400;
const tabs = new BroadcastChannel("session");

/**
 * @param {string} path
 * @param {string} secret
 */
const postSecret = (path, secret) => fetch(path, { method: "POST", headers: { Authorization: `Bearer ${secret}` } });

/** Forgets the token, after the console has refused it. */
export function endSession() {
  session.token = "";
  sessionStorage.removeItem("token");
  sessionState.value = "locked";
}

/** Locks the console for all tabs of this browser. */
export async function lock() {
  await postSecret("/session/lock", session.token).finally(endSession);
}

/** A tab that the user opens from a link in the console has no token, and asks the tabs that have one. */
function askOtherTabs() {
  return new Promise((resolve) => {
    tabs.addEventListener("message", ({ data }) => data.token && resolve(data.token));
    tabs.postMessage({ wanted: true });
    setTimeout(() => resolve(""), otherTabsWaitMs);
  });
}

/** Takes the code out of the address, so that it stays neither on the screen nor in the history. */
function takeCode() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const [code, app] = [fragment.get("code"), fragment.get("app")];
  if (code) location.replace(app ? `#/apps/${encodeURIComponent(app)}` : "#/");
  return code;
}

/** Trades the link's code for a token, or goes on with the token that this browser has. */
export async function openSession() {
  const code = takeCode();
  try {
    let answer = code ? await postSecret("/session/open", code) : undefined;
    let token = answer?.headers.get("Formation-Token");
    if (!token) {
      token = session.token || (await askOtherTabs());
      answer = token ? await postSecret("/session/active", token) : undefined;
    }
    if (!token || !answer?.ok) {
      endSession();
      sessionState.value = code ? "used-link" : "locked";
      return;
    }
    /** @type {Go.console.SessionInfo} */
    const info = await answer.json();
    Object.assign(session, { token, readOnly: info.read_only, flags: info.flags });
    sessionStorage.setItem("token", token);
    sessionState.value = "open";
  } catch {
    sessionState.value = "stopped";
  }
}

let reportedAt = 0;

/** Tells the console that the user is still here. */
function reportActivity() {
  if (sessionState.value !== "open" || Date.now() - reportedAt < activityPauseMs) return;
  reportedAt = Date.now();
  postSecret("/session/active", session.token).then(
    (answer) => answer.status === 401 && endSession(),
    () => {
      reportedAt = 0; // the banner of the live stream tells that form ui is gone
    },
  );
}

tabs.addEventListener("message", ({ data }) => data.wanted && session.token && tabs.postMessage({ token: session.token }));
addEventListener("hashchange", () => location.hash.startsWith("#code=") && openSession());
for (const input of ["pointerdown", "keydown", "wheel"]) addEventListener(input, reportActivity, { capture: true, passive: true });
