// Calls to form ui. Their names and types come from its route table; see types/routes.d.ts.
import { endSession, session } from "./session.js";

/** An error as the command line would report it. */
export class CallError extends Error {
  /** @param {Go.console.Failure} failure */
  constructor({ text, hints, code, exit }) {
    super(text);
    this.hints = hints;
    this.code = code;
    this.exit = exit;
  }
}

/** The exit codes that pages decide by. */
export const exit = { failed: 1, notFound: 3, unreachable: 4, notAllowed: 5 };

/** The code of the error that says that form ui itself does not answer. */
export const consoleGone = "console-gone";

const goneError = () =>
  new CallError({
    text: "form ui does not answer",
    hints: [{ text: "start it again", command: "form ui" }],
    code: consoleGone,
    exit: exit.unreachable,
  });

/**
 * Returns anything that was thrown as a CallError.
 * @param {unknown} thrown
 */
export function asCallError(thrown) {
  if (thrown instanceof CallError) return thrown;
  return new CallError({ text: thrown instanceof Error ? thrown.message : String(thrown), hints: [], code: "", exit: exit.failed });
}

/**
 * @param {string} path
 * @param {RequestInit} init
 */
async function post(path, init) {
  const answer = await fetch(path, { ...init, method: "POST", headers: { Authorization: `Bearer ${session.token}` } }).catch((error) => {
    throw init.signal?.aborted ? error : goneError();
  });
  if (answer.status === 401) endSession();
  if (!answer.ok) throw asCallError((await answer.text()).trim());
  return answer;
}

/**
 * Calls a route that only reads.
 * @template {keyof Reads} Name
 * @param {Name} name
 * @param {Reads[Name]["input"]} input
 * @param {AbortSignal} [signal]
 * @returns {Promise<Reads[Name]["result"]>}
 */
export async function read(name, input, signal) {
  /** @type {Go.console.Frame} */
  const frame = await (await post(`/api/${name}`, { body: JSON.stringify(input), signal })).json();
  if (frame.error) throw new CallError(frame.error);
  return frame.result;
}

/**
 * @typedef {object} Listeners
 * @property {(progress: Go.console.Progress) => void} [onProgress]
 * @property {(result: any) => void} [onResult] gets each result of a stream
 * @property {(bytes: Uint8Array) => void} [onBytes] gets the output of a terminal
 */

/**
 * Opens a stream, an action or a terminal. ended has the last result, and stays pending after close.
 * @template {keyof (Streams & Actions & Terminals)} Name
 * @param {Name} name
 * @param {(Streams & Actions & Terminals)[Name]["input"]} input
 * @param {Listeners} listeners
 * @param {string} [title] of an action, for the page that takes it over if this one is closed
 * @returns {Omit<ReturnType<typeof connect>, "ended"> & { ended: Promise<(Streams & Actions & Terminals)[Name]["result"]> }}
 */
export function openSocket(name, input, listeners, title) {
  return connect(`/api/${name}${title ? `?${new URLSearchParams({ title })}` : ""}`, input, listeners);
}

/**
 * Takes over an action whose page was closed. Its title comes first, as a result.
 * @param {Listeners} listeners
 */
export function resumeAction(listeners) {
  return connect("/session/resume", {}, listeners);
}

/** This code confirms the last frame. Without it, form ui gives an action to another page. */
const closeSawEnd = 4000;

/**
 * @param {string} path
 * @param {unknown} input
 * @param {Listeners} listeners
 */
function connect(path, input, { onProgress, onResult, onBytes }) {
  const socket = new WebSocket(`ws://${location.host}${path}`, ["formation", session.token]);
  socket.binaryType = "arraybuffer";
  /** @type {(string | Uint8Array<ArrayBuffer>)[]} */
  const unsent = [JSON.stringify(input)];
  socket.onopen = () => {
    for (const message of unsent.splice(0)) socket.send(message);
  };
  /** @type {Promise<any>} */
  const ended = new Promise((resolve, reject) => {
    socket.onmessage = ({ data }) => {
      if (typeof data !== "string") return onBytes?.(new Uint8Array(data));
      /** @type {Go.console.Frame} */
      const frame = JSON.parse(data);
      if (frame.progress) return onProgress?.(frame.progress);
      if (!frame.done) return onResult?.(frame.result);
      socket.onclose = null;
      socket.close(closeSawEnd);
      if (frame.error) reject(new CallError(frame.error));
      else resolve(frame.result);
    };
    // A WebSocket does not tell why it was refused, so a plain request finds out whether the console is locked.
    socket.onclose = () => post("/session/check", {}).then(() => reject(asCallError("the connection to form ui has broken")), reject);
  });
  return {
    ended,
    /** @param {string | Uint8Array<ArrayBuffer>} message */
    send(message) {
      if (socket.readyState === WebSocket.CONNECTING) unsent.push(message);
      else if (socket.readyState === WebSocket.OPEN) socket.send(message);
    },
    close() {
      socket.onclose = socket.onmessage = null;
      if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
      else socket.close();
    },
  };
}

const reopenPauseMs = 1500;

/**
 * Follows a stream until the returned function is called, and opens it again after each end.
 * @template {keyof Streams} Name
 * @param {Name} name
 * @param {Streams[Name]["input"]} input
 * @param {(result: Streams[Name]["result"], first: boolean) => void} onResult first is true after each opening
 * @param {(error: CallError) => void} onError
 */
export function follow(name, input, onResult, onError) {
  return followPath(`/api/${name}`, input, onResult, onError);
}

/**
 * Follows the number of actions that resumeAction would give, until the returned function is called.
 * @param {(count: number) => void} onCount
 */
export function followAbandoned(onCount) {
  return followPath("/session/abandoned", {}, onCount, () => onCount(0)); // the banner of the live stream tells that form ui is gone
}

/**
 * @param {string} path
 * @param {unknown} input
 * @param {(result: any, first: boolean) => void} onResult
 * @param {(error: CallError) => void} onError
 */
function followPath(path, input, onResult, onError) {
  let stop = () => {};
  const open = () => {
    let results = 0;
    const socket = connect(path, input, { onResult: (result) => onResult(result, results++ === 0) });
    let stopped = false;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    stop = () => {
      stopped = true;
      socket.close();
      clearTimeout(timer);
    };
    socket.ended
      .catch((error) => stopped || onError(asCallError(error)))
      .then(() => {
        if (!stopped) timer = setTimeout(open, reopenPauseMs);
      });
  };
  open();
  return () => stop();
}
