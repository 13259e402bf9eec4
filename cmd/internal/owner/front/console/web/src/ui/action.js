// Buttons that change something. Each has its form command beside it, and is disabled unless the key may use it.
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { html } from "../core/html.js";
import { path } from "../core/router.js";
import { showInTray } from "../core/tasks.js";
import { Command } from "./command.js";
import { Field } from "./fields.js";
import { Progress } from "./progress.js";
import { useWhyNot } from "./rights.js";

/** @typedef {import("../core/html.js").Children} Children */
/** @typedef {import("../core/tasks.js").Task<any>} Task */

/**
 * @typedef {object} ButtonProps
 * @property {string} label
 * @property {string} command
 * @property {import("./rights.js").Need} [needs] by default the owner's own key
 * @property {"primary" | "danger"} [tone]
 * @property {boolean} [compact] for rows and toolbars: the command shows on hover or focus
 * @property {string | false} [whyNot] disables the button, and stands beside it; such as "Enter a name"
 * @property {boolean} [busy] disables it while its task runs
 */

/** @param {ButtonProps & { onClick?: () => void }} props without onClick, it submits its form */
export function CommandButton({ label, command, needs = "owner", tone, compact, whyNot: lack, busy, onClick }) {
  const whyNot = useWhyNot(needs) || lack || undefined;
  return html`
    <span class=${compact ? "action joined" : "action"}>
      <button type=${onClick ? "button" : "submit"} class=${tone} disabled=${busy || !!whyNot} onClick=${onClick}
        title=${whyNot}>${label}</button>
      <${Command} text=${command} compact=${compact} />
      ${!compact && whyNot && html`<small>${whyNot}.</small>`}
    </span>
  `;
}

/**
 * Starts a task at once, and shows it in the tray.
 * @param {ButtonProps & { start: () => Task }} props
 */
export function Action({ start, ...button }) {
  const running = useRef(false);
  const run = () => {
    if (running.current) return; // disabling the button would take the keyboard's focus away
    running.current = true;
    const task = start();
    showInTray(task);
    task.result.then(() => {
      running.current = false;
    });
  };
  return html`<${CommandButton} ...${button} onClick=${run} />`;
}

/** @param {{ title: string, onClose: () => void, children?: Children }} props */
export function Dialog({ title, onClose, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const id = useId();
  useLayoutEffect(() => {
    const [element, opener] = [dialog.current, document.activeElement];
    element?.showModal();
    return () => {
      element?.close();
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  return html`<dialog ref=${dialog} aria-labelledby=${id} onCancel=${onClose}><h2 id=${id}>${title}</h2>${children}</dialog>`;
}

/**
 * @typedef {object} QuestionProps
 * @property {string} title such as "Delete web?"
 * @property {string} label of the button that says yes
 * @property {string} command
 * @property {"primary" | "danger"} [tone]
 * @property {string} [typeName] the user must type this first; for whatever loses data
 * @property {string | false} [whyNot] as for a button
 * @property {boolean} [staysOpen] for a step that another one follows: success calls only onDone
 * @property {() => Task} start
 * @property {(result: any) => void} [onDone] is not called once the user has left the dialog or its page
 * @property {() => void} onClose
 * @property {Children} [children] the explanation and the fields
 */

/**
 * A dialog that starts a task. It stays open if the task fails, so that the user can correct the input.
 * If the user closes it sooner, the task goes on in the tray. The button that opens it names the needed right.
 * @param {QuestionProps} props
 */
export function Question({ title, label, command, tone = "primary", typeName, whyNot, staysOpen, start, onDone, onClose, children }) {
  const [typed, setTyped] = useState("");
  const [task, setTask] = useState(/** @type {Task | undefined} */ (undefined));
  const [running, setRunning] = useState(false);
  const unseen = useRef(/** @type {Task | undefined} */ (undefined));
  useEffect(
    () => () => {
      if (unseen.current) showInTray(unseen.current);
      unseen.current = undefined;
    },
    [],
  );
  const wasLeft = useRef(false);
  const leave = () => {
    wasLeft.current = true;
    onClose();
  };
  const lack = whyNot || (typeName !== undefined && typed.trim() !== typeName && `Type ${typeName} first`);
  const submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (running || lack || unseen.current) return;
    const [started, page] = [start(), path.value];
    unseen.current = started;
    setTask(started);
    setRunning(true);
    const result = await started.result;
    const done = started.state.value.status === "done";
    if (done && staysOpen) unseen.current = undefined;
    if (done && unseen.current) onClose();
    if (done && !wasLeft.current && path.value === page) onDone?.(result);
    if (done) return;
    unseen.current = undefined;
    setRunning(false);
  };
  return html`
    <${Dialog} title=${title} onClose=${leave}>
      <form class="stack" onSubmit=${submit}>
        ${children}
        ${typeName !== undefined && html`<${Field} label="Type ${typeName} to confirm" value=${typed} onChange=${setTyped} />`}
        ${task && html`<${Progress} task=${task} />`}
        <footer>
          <button type="button" onClick=${leave}>${running ? "Continue in the background" : "Cancel"}</button>
          <${CommandButton} needs="nothing" label=${label} command=${command} tone=${tone} busy=${running} whyNot=${!running && lack} />
        </footer>
      </form>
    <//>
  `;
}

/**
 * A button that opens a dialog. ask returns the dialog, usually a Question.
 * @param {ButtonProps & { ask: (close: () => void) => Children }} props
 */
export function Ask({ ask, label, ...button }) {
  const [open, setOpen] = useState(false);
  return html`<${CommandButton} ...${button} label="${label}…" onClick=${() => setOpen(true)} />${open && ask(() => setOpen(false))}`;
}
