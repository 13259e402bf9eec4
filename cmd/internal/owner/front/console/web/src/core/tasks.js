// Actions and their progress. A task goes on when the user changes to another page.
import { asCallError, followAbandoned, openSocket, resumeAction } from "./calls.js";
import { actionsEnded } from "./live.js";
import { Signal } from "./signal.js";

/**
 * @typedef {object} Line
 * @property {"step" | "note" | "warning"} kind
 * @property {string} text
 * @property {string} [lead] text without its hints
 * @property {Go.advice.Shown[]} [hints]
 * @property {number} step
 * @property {boolean} ended
 * @property {number} done
 * @property {number} total
 */

/**
 * @typedef {object} TaskState
 * @property {"running" | "done" | "failed"} status
 * @property {Line[]} lines
 * @property {string} output of programs, such as the steps of a build
 * @property {import("./calls.js").CallError} [error]
 */

/**
 * @template [Result=unknown]
 * @typedef {object} Task
 * @property {number} id
 * @property {string} title
 * @property {Signal<TaskState>} state
 * @property {Promise<Result | undefined>} result is undefined if the task fails; state then has the error
 */

/** @type {Signal<Task[]>} the tasks in the corner of the screen */
export const tray = new Signal([]);

const maxLines = 200;
const maxOutput = 100_000;
const doneShownMs = 6000;
let lastID = 0;

/**
 * @param {TaskState} state
 * @param {Go.console.Progress} event
 * @returns {TaskState}
 */
function withProgress(state, { type, text, lead, hints, step, done, total }) {
  if (type === "output") return { ...state, output: (state.output + text).slice(-maxOutput) };
  if (step === 0 || type === "start") {
    const kind = type === "start" ? "step" : type === "note" ? "note" : "warning";
    return { ...state, lines: [...state.lines.slice(1 - maxLines), { kind, text, lead, hints, step, ended: false, done, total }] };
  }
  const change = type === "end" ? { ended: true } : type === "bytes" ? { done, total } : { text };
  return { ...state, lines: state.lines.map((line) => (line.step === step ? { ...line, ...change } : line)) };
}

/** @param {Task} task */
export function dismiss(task) {
  tray.value = tray.value.filter((other) => other !== task);
}

/**
 * Shows a task in the tray. A task that has failed or warned stays until the user dismisses it.
 * @param {Task} task
 */
export function showInTray(task) {
  if (tray.value.includes(task)) return;
  tray.value = [...tray.value, task];
  task.result.then(() => {
    const { status, lines } = task.state.value;
    if (status === "done" && !lines.some((line) => line.kind === "warning")) setTimeout(() => dismiss(task), doneShownMs);
  });
}

/**
 * Starts an action. The caller shows the task with Progress, or passes it to showInTray.
 * @template {keyof Actions} Name
 * @param {string} title such as "Restart web"; "" if no other page should hear of it
 * @param {Name} name
 * @param {Actions[Name]["input"]} input
 * @returns {Task<Actions[Name]["result"]>}
 */
export function startTask(title, name, input) {
  return followTask(title, (onProgress) => openSocket(name, input, { onProgress }, title).ended);
}

/**
 * Shows in the tray the actions whose page was closed or loaded again before their end, until the returned function is
 * called. A hidden tab leaves them to one that the user sees.
 */
export function resumeTasks() {
  let abandoned = 0;
  // Each takeover changes the number, and so leads to the next.
  const resumeOne = () => {
    if (abandoned === 0 || document.hidden) return;
    const onResult = (/** @type {string} */ title) => showInTray({ ...task, title });
    /** @type {Task} */
    const task = followTask("", (onProgress) => resumeAction({ onProgress, onResult }).ended);
  };
  const unfollow = followAbandoned((count) => {
    abandoned = count;
    resumeOne();
  });
  document.addEventListener("visibilitychange", resumeOne);
  return () => {
    unfollow();
    document.removeEventListener("visibilitychange", resumeOne);
  };
}

/**
 * @template Result
 * @param {string} title
 * @param {(onProgress: (event: Go.console.Progress) => void) => Promise<Result>} run
 * @returns {Task<Result>}
 */
function followTask(title, run) {
  /** @type {Signal<TaskState>} */
  const state = new Signal({ status: "running", lines: [], output: "" });
  const result = run((event) => {
    state.value = withProgress(state.value, event);
  })
    .then(
      (value) => {
        state.value = { ...state.value, status: "done" };
        return value;
      },
      (error) => {
        state.value = { ...state.value, status: "failed", error: asCallError(error) };
        return undefined;
      },
    )
    .finally(() => actionsEnded.value++);
  return { id: ++lastID, title, state, result };
}
