// The secrets of an app, and the password of its site. No call returns a value.
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { to } from "../../core/router.js";
import { startTask } from "../../core/tasks.js";
import { Action, Ask } from "../../ui/action.js";
import { Badge, Card, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Empty, Notice, whenRead } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { SetPassword, SetSecret } from "./secret-dialogs.js";
import { announced, NodeLinks, SharedVM, whenAppChanges } from "./shared.js";

/** @typedef {import("./shared.js").TabProps & { secrets: Go.appdata.Secrets }} Props */

/** @param {Props & { secret: Go.appdata.Secret }} props */
function RowActions({ secret: { name, about }, ...props }) {
  const command = form("secret", "rm", props.app, name);
  const askRemove = (/** @type {() => void} */ close) => html`
    <${PlannedQuestion} route="secrets.plan-remove" input=${{ app: props.app, name }}
      title="Remove ${name}?" label="Remove" tone="danger" command=${command} typeName=${name} onClose=${close}
      start=${() => announced(startTask(`Remove ${name}`, "secrets.remove", { app: props.app, name }))}>
      ${about && html`<p>It has ${about}.</p>`}
    <//>
  `;
  return html`
    ${
      !about &&
      html`<${Ask} label="Replace" compact command=${form("secret", "set", props.app, name)}
        ask=${(/** @type {() => void} */ close) => html`<${SetSecret} ...${props} replaces=${name} onClose=${close} />`} />`
    }
    <${Ask} label="Remove" tone="danger" compact command=${command} ask=${askRemove} />
  `;
}

/** @param {Props} props */
function Attention({ app, instance, secrets }) {
  const stale = secrets.list.filter((s) => s.awaits_restart).map((s) => s.about || s.name);
  return html`
    ${secrets.missing.length > 0 && html`<${Notice} tone="warn"><p>The app starts once you have set: ${secrets.missing.join(", ")}.</p><//>`}
    ${
      stale.length > 0 &&
      html`<${Notice} tone="warn">
        <p>A variable changes only when the app restarts. Set since its start: ${stale.join(", ")}.</p>
        <${Action} needs="deploy" label="Restart now" command=${form("restart", app, "--wait")} start=${() => startTask(`Restart ${instance.name}`, "app.restart", { app })} />
      <//>`
    }
  `;
}

/** @param {Props} props */
function SecretList(props) {
  const { app, instance, secrets } = props;
  const readers = (/** @type {Go.appdata.Secret} */ s) => {
    if (instance.confidential) return instance.simulated ? html`<${Badge} tone="bad">UNPROTECTED<//>` : "only its guests";
    return html`<${NodeLinks} nodes=${s.nodes} /> ${s.needs_sync && html`<${Badge} tone="warn">no replica has it; sync it<//>`}`;
  };
  const tools = html`
    ${
      (secrets.list.length > 0 || secrets.password || instance.confidential) &&
      html`<${Action} label="Sync" compact command=${form("secret", "sync", app)} start=${() => startTask(`Sync the secrets of ${instance.name}`, "secrets.sync", { app })} />`
    }
    <${Ask} label="Set a secret" tone="primary" compact command=${form("secret", "set", app, "NAME")}
      ask=${(/** @type {() => void} */ close) => html`<${SetSecret} ...${props} onClose=${close} />`} />
  `;
  const list = html`
    ${table({
      label: "secrets",
      rows: secrets.list,
      id: (s) => s.name,
      search: (s) => s.name,
      columns: [
        { title: "Name", cell: (s) => html`<strong><code>${s.name}</code></strong>${s.about && html`<small>${s.about}</small>`}` },
        {
          title: "Given as",
          cell: (s) => html`${s.env ? "file and variable" : "file"} ${s.awaits_restart && html`<${Badge} tone="warn">needs a restart<//>`}`,
        },
        { title: "Set", cell: (s) => html`<${Time} time=${s.set_at} />` },
        { title: "Nodes that can read it", cell: readers },
        { title: "Actions", kind: "actions", cell: (s) => html`<${RowActions} ...${props} secret=${s} />` },
      ],
    })}
    <small>Files reach the running app at once. Sync encrypts the secrets for the nodes that run it now. <a href=${to("apps", app, "trust")}>See everybody who can read them.</a></small>
  `;
  return html`
    <${Card} title="Secrets" command=${form("secret", "ls", app)} tools=${tools}>
      ${secrets.list.length > 0 ? list : html`<${Empty} title="No secrets yet" icon="lock"><p>A secret is encrypted on this machine, for the owner and for the nodes that run the app. They pass it on to its standbys.</p><//>`}
    <//>
  `;
}

/** @param {Props} props */
function SitePassword({ app, instance, secrets: { password } }) {
  const remove = form("site", "password", "rm", app);
  const askRemove = (/** @type {() => void} */ close) => html`
    <${PlannedQuestion} route="site-password.plan-remove" input=${{ app }}
      title="Open the site to everybody?" label="Remove password" tone="danger" command=${remove} typeName=${instance.name} onClose=${close}
      start=${() => announced(startTask(`Remove the password of ${instance.name}`, "site-password.remove", { app }))} />
  `;
  const tools = html`
    <${Ask} label=${password ? "Change password" : "Set a password"} compact command=${form("site", "password", "set", app)}
      ask=${(/** @type {() => void} */ close) => html`<${SetPassword} app=${app} instance=${instance} onClose=${close} />`} />
    ${password && html`<${Ask} label="Remove password" tone="danger" compact command=${remove} ask=${askRemove} />`}
  `;
  return html`
    <${Card} title="Site password" tools=${!instance.confidential && tools}>
      ${
        password
          ? html`<p class="row"><${Badge} tone="good">protected<//><span>Visitors need the password that was set <${Time} time=${password.set_at} />.</span></p>`
          : html`<p class="dim">${instance.confidential ? "The hosts of a confidential app cannot read its requests, so the app must check a password itself." : "There is none, so anybody can visit this app's public ports."}</p>`
      }
    <//>
  `;
}

/** @param {import("./shared.js").TabProps} props */
export function SecretsTab(props) {
  const reading = useRead("secrets.list", { app: props.app }, whenAppChanges(props.instance, 5000));
  const show = (/** @type {Go.appdata.Secrets} */ secrets) => {
    const all = { ...props, secrets };
    return html`<${Attention} ...${all} /><${SecretList} ...${all} /><${SitePassword} ...${all} />`;
  };
  return html`<${SharedVM} ...${props} />${whenRead(reading, "the secrets", show)}`;
}
