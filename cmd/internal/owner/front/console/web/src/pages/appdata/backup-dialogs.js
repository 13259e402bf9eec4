// The dialogs that set and end a schedule of backups, and that write a backup to a file.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { startTask } from "../../core/tasks.js";
import { Ask, Question } from "../../ui/action.js";
import { Check, Field } from "../../ui/fields.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { useWhyNot } from "../../ui/rights.js";
import { announced, replicaRef, timeStamp } from "./shared.js";

/** @typedef {import("./shared.js").DialogProps} DialogProps */

/** @param {DialogProps & { status: Go.appdata.BackupStatus }} props */
export function Schedule({ app, instance, status, onClose }) {
  const [hadSchedule] = useState(Boolean(instance.spec.backups));
  const [typed, setTyped] = useState({
    to: "",
    every: status.every,
    keep: status.keep,
    endpoint: "",
    region: "",
    access_key: "",
    secret_key: "",
  });
  const field = (/** @type {keyof typeof typed} */ name) => ({
    value: typed[name],
    onChange: (/** @type {string} */ value) => setTyped((last) => ({ ...last, [name]: value })),
  });
  const isBucket = typed.to.startsWith("s3://");
  const [acceptsSameDisk, setAcceptsSameDisk] = useState(false);
  const sameDisk = acceptsSameDisk && !isBucket;
  const sent = isBucket ? typed : { ...typed, endpoint: "", region: "", access_key: "", secret_key: "" };
  const flags = Object.entries({
    "--to": sent.to,
    "--every": sent.every,
    "--keep": sent.keep,
    "--s3-endpoint": sent.endpoint,
    "--s3-region": sent.region,
    "--s3-credentials": sent.access_key && "s3.env",
  }).filter(([, value]) => value);
  return html`
    <${Question} title="Schedule the backups of ${instance.name}" label="Save" whyNot=${!hadSchedule && !typed.to && "Enter a place first"} onClose=${onClose}
      command=${form("backups", "set", app, ...flags.flat(), sameDisk && "--same-disk")}
      start=${() => announced(startTask(`Schedule the backups of ${instance.name}`, "backups.set", { app, ...sent, same_disk: sameDisk }))}>
      <${Field} label="Place" ...${field("to")} placeholder=${hadSchedule ? "as before" : "s3://bucket/path"}
        help="A bucket, or the name of a folder in the node's backup-dir." />
      ${
        !isBucket &&
        html`<${Check} label="Accept a folder on the app's own disk" checked=${acceptsSameDisk} onChange=${setAcceptsSameDisk}
          help="Such backups undo mistakes, but are lost with that disk." />`
      }
      ${
        isBucket &&
        html`
          <div class="fields">
            <${Field} label="Endpoint" ...${field("endpoint")} placeholder="Amazon's" />
            <${Field} label="Region" ...${field("region")} placeholder="ask the server" />
          </div>
          <div class="fields">
            <${Field} label="Access key" ...${field("access_key")} />
            <${Field} label="Secret key" ...${field("secret_key")} type="password" />
          </div>
          <small>The app's hosts get these keys. For the command, write them into s3.env, as AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…</small>
        `
      }
      <div class="fields">
        <${Field} label="Every" ...${field("every")} help="Such as 30m, 6h or 7d." />
        <${Field} label="Keep" ...${field("keep")} help="The node deletes all other backups." />
      </div>
      <p class="dim">Keep your recovery words, the place and its keys somewhere safe. A restore needs nothing else.</p>
    <//>
  `;
}

/** @param {import("./shared.js").TabProps} props */
export function EndSchedule({ app, instance }) {
  const command = form("backups", "off", app);
  const ask = (/** @type {() => void} */ close) => html`
    <${PlannedQuestion} route="backups.plan-off" input=${{ app }}
      title="End the backups of ${instance.name}?" label="End schedule" tone="danger" command=${command} onClose=${close}
      start=${() => announced(startTask(`End the backups of ${instance.name}`, "backups.off", { app }))} />
  `;
  return html`<${Ask} label="End schedule" compact command=${command} ask=${ask} />`;
}

/** @param {DialogProps} props */
export function BackupToFile({ app, instance, onClose }) {
  const [file, setFile] = useState(() => `${instance.name}-${timeStamp()}.backup`);
  const [slot, setSlot] = useState("0");
  const [withSecrets, setWithSecrets] = useState(!useWhyNot("owner"));
  const slots = Array.from({ length: instance.desired.replicas }, (_, n) => [String(n), `${instance.name}/${n}`]);
  return html`
    <${Question} title="Save a backup of ${instance.name} to a file" label="Save" whyNot=${!file && "Enter a file first"} onClose=${onClose}
      command=${form("backups", "create", replicaRef({ app, instance }, Number(slot)), "-o", file, !withSecrets && "--no-secrets")}
      start=${() => announced(startTask(`Save ${file}`, "backups.to-file", { app, file, slot: Number(slot), no_secrets: !withSecrets }))}>
      <${Field} label="File" value=${file} onChange=${setFile} help="A new file, below the folder in which form ui runs. Only your key can open it." />
      ${slots.length > 1 && html`<${Field} label="Replica" value=${slot} options=${slots} onChange=${setSlot} />`}
      <${Check} needs="owner" label="Include the secrets" checked=${withSecrets} onChange=${setWithSecrets} />
    <//>
  `;
}
