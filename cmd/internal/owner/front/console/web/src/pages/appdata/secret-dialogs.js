// The dialogs that take a secret or a password. A value exists only in the state of its open dialog.
import { useId, useState } from "preact/hooks";
import { asCallError } from "../../core/calls.js";
import { count, form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { startTask } from "../../core/tasks.js";
import { Check, Field } from "../../ui/fields.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Failure } from "../../ui/states.js";
import { announced } from "./shared.js";

/** @typedef {import("./shared.js").DialogProps} DialogProps */
/** @typedef {{ name: string, content?: Uint8Array, error?: unknown }} ChosenFile content is absent while it is being read */

/** @param {{ limit: number, onChange: (file?: ChosenFile) => void }} props */
function FileField({ limit, onChange }) {
  const id = useId();
  const choose = async (/** @type {{ currentTarget: HTMLInputElement }} */ { currentTarget: input }) => {
    const file = input.files?.[0];
    onChange(file && { name: file.name });
    const read = await file
      ?.slice(0, limit + 1)
      .arrayBuffer()
      .then(
        (buffer) => ({ content: new Uint8Array(buffer) }),
        (error) => ({ error }),
      );
    if (file && input.files?.[0] === file) onChange({ name: file.name, ...read });
  };
  return html`<div class="field"><label for=${id}>Or a file, byte for byte</label><input id=${id} type="file" onChange=${choose} /></div>`;
}

/** @param {DialogProps & { secrets: Go.appdata.Secrets, replaces?: string }} props */
export function SetSecret({ app, instance, secrets, replaces, onClose }) {
  const [name, setName] = useState(replaces ?? "");
  const [text, setText] = useState("");
  const [file, setFile] = useState(/** @type {ChosenFile | undefined} */ (undefined));
  const [env, setEnv] = useState(/** @type {boolean | null} */ (null));
  const existing = secrets.list.find((s) => s.name === name);
  const isVariable = env ?? existing?.env ?? secrets.missing.includes(`$${name}`);
  const value = file ? file.content : new TextEncoder().encode(text);
  const size = value?.length ?? 0;
  const tooLong = size > secrets.max_bytes;
  const about = tooLong
    ? `The value is longer than ${secrets.max_bytes} bytes.`
    : `${count(size, "byte")}${value?.at(-1) === 10 ? ", with a line break at the end" : ""}.`;
  const start = () =>
    announced(startTask(`Set ${name}`, "secrets.set", { app, name, env, value: btoa(String.fromCharCode(...(value ?? []))) }));
  return html`
    <${PlannedQuestion} route="secrets.plan-set" input=${{ app, name, env }}
      title=${replaces ? `Replace ${replaces}` : `Set a secret of ${instance.name}`} label="Set" start=${start} onClose=${onClose}
      whyNot=${(!name && "Enter a name first") || (tooLong && "The value is too long") || (!(file ? value : text) && "Enter a value, or choose a file")}
      command=${form("secret", "set", app, name.split("=")[0] || "NAME", ...(file ? ["--from-file", file.name] : []), isVariable ? "--env" : env === false && "--env=false")}>
      ${!replaces && html`<${Field} label="Name" value=${name} onChange=${setName} help="The app reads the secret from /run/secrets/NAME." />`}
      <${Field} label="Value" class="masked" rows=${3} value=${file ? "" : text} disabled=${Boolean(file)} onChange=${setText}
        help="${about} Nobody can show it again." />
      <${FileField} limit=${secrets.max_bytes} onChange=${setFile} />
      ${file?.error !== undefined && html`<${Failure} error=${asCallError(file.error)} />`}
      <${Check} label="Also pass it as an environment variable" checked=${isVariable} onChange=${setEnv} />
    <//>
  `;
}

/** @param {DialogProps} props */
export function SetPassword({ app, instance, onClose }) {
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  const [except, setExcept] = useState("");
  const hasMorePorts = (instance.spec.expose ?? []).filter((port) => port.includes("public")).length > 1;
  return html`
    <${PlannedQuestion} route="site-password.plan-set" input=${{ app }}
      title="Set the password of the site" label="Set" whyNot=${!password && "Enter a password first"} onClose=${onClose}
      command=${form("site", "password", "set", app, ...(user ? ["--user", user] : []), ...(except ? ["--except-port", except] : []))}
      start=${() => announced(startTask(`Set the password of ${instance.name}`, "site-password.set", { app, user, password, except }))}>
      <div class="fields">
        <${Field} label="User" value=${user} onChange=${setUser} placeholder="as before, or the default" />
        <${Field} label="Password" type="password" autocomplete="new-password" value=${password} onChange=${setPassword} />
      </div>
      ${hasMorePorts && html`<${Field} label="Public ports without a password" value=${except} onChange=${setExcept} help="Such as 5432,7000, or the word none." />`}
    <//>
  `;
}
