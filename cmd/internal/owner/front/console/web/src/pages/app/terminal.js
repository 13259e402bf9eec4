// A shell in a replica.
import { useEffect, useRef, useState } from "preact/hooks";
import { asCallError, openSocket } from "../../core/calls.js";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { CommandButton } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { Badge, Card } from "../../ui/parts.js";
import { Empty, Failure } from "../../ui/states.js";
import { slotsOf } from "./words.js";
import { loadXterm, openScreen } from "./xterm.js";

/** @typedef {{ id: number, app: string, slot: number, argv: string[], screenReader: boolean }} Session */
/** @typedef {{ code?: number, error?: import("../../core/calls.js").CallError }} End */

// Without a locale, bash drops every character that is not ASCII.
const bestShell = '[ "$LANG" ] || export LANG=C.UTF-8; command -v bash >/dev/null && exec bash || exec sh';

/**
 * Runs a session in an element until the signal aborts, and returns its exit code.
 * @param {HTMLElement} element
 * @param {Session} session
 * @param {AbortSignal} signal
 */
async function run(element, { app, slot, argv, screenReader }, signal) {
  const xterm = await loadXterm();
  signal.throwIfAborted();
  const { terminal, write, close } = openScreen(xterm, element, screenReader);
  const socket = openSocket("app.terminal", { app, slot, argv, size: { rows: terminal.rows, cols: terminal.cols } }, { onBytes: write });
  signal.addEventListener("abort", () => {
    socket.close();
    close();
  });
  terminal.onData((text) => socket.send(new TextEncoder().encode(text)));
  terminal.onBinary((text) => socket.send(Uint8Array.from(text, (c) => c.charCodeAt(0))));
  terminal.onResize(({ rows, cols }) => socket.send(JSON.stringify({ rows, cols })));
  terminal.focus();
  return (await socket.ended).code;
}

/** @param {{ session: Session, onEnd: (end: End) => void }} props */
function Screen({ session, onEnd }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    const closed = new AbortController();
    run(/** @type {HTMLElement} */ (element.current), session, closed.signal).then(
      (code) => closed.signal.aborted || onEnd({ code }),
      (error) => closed.signal.aborted || onEnd({ error: asCallError(error) }),
    );
    return () => closed.abort();
  }, []);
  return html`<div class="screen"><div ref=${element} /></div>`;
}

/** @param {import("./page.js").TabProps} props */
export function TerminalTab({ app, instance }) {
  const [slot, setSlot] = useState(String(instance.replicas.find((r) => r.ready)?.slot ?? 0));
  const [[program, setProgram], [screenReader, setScreenReader]] = [useState(""), useState(false)];
  const [session, setSession] = useState(/** @type {Session | undefined} */ (undefined));
  const [end, setEnd] = useState(/** @type {End | undefined} */ (undefined));
  const argv = ["sh", "-c", program.trim() || bestShell];
  const running = !!session && !end;
  useEffect(() => {
    const ask = (/** @type {Event} */ event) => event.preventDefault(); // Ctrl-W is meant for the shell, but closes the tab
    if (running) addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [running]);
  const connect = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    setEnd(undefined);
    setSession({ id: (session?.id ?? 0) + 1, app, slot: Number(slot), argv, screenReader });
  };
  if (instance.locked)
    return html`<${Card} title="Terminal"><${Empty} icon="lock" title="${instance.name} is locked"><p>Nobody can open a shell in it, not even its owner.</p><//><//>`;
  const opener = html`
    <form class="stack" onSubmit=${connect}>
      <div class="fields terminal-fields">
        <${Field} label="Replica" value=${slot} onChange=${setSlot} options=${slotsOf(instance).map((n) => [`${n}`, `${instance.name}/${n}`])} />
        <${Field} label="Command" placeholder="A shell: bash, or else sh" value=${program} onChange=${setProgram} />
        <${Check} label="For a screen reader" checked=${screenReader} onChange=${setScreenReader} />
      </div>
      <${CommandButton} needs="shell" label=${session ? "Reconnect" : "Open a terminal"} tone="primary" command=${form("exec", "-it", `${app}/${slot}`, "--", ...argv)} />
    </form>
  `;
  const bar = html`
    <p class="row">
      <${Badge} tone="good">${instance.name}/${session?.slot}<//>
      <button type="button" onClick=${() => setSession(undefined)}>Disconnect</button>
    </p>
  `;
  return html`
    <${Card} title="Terminal">
      ${running ? bar : opener}
      ${end?.error && html`<${Failure} error=${end.error} />`}
      ${end?.code !== undefined && html`<p role="status"><${Badge} tone=${end.code === 0 ? "dim" : "warn"}>ended with exit code ${end.code}<//></p>`}
      ${session && html`<${Screen} key=${session.id} session=${session} onEnd=${setEnd} />`}
      <small><kbd>Shift</kbd>+<kbd>Tab</kbd> moves the focus out of the terminal. The shell ends when you leave this tab. Its node records that you opened it.</small>
    <//>
  `;
}
