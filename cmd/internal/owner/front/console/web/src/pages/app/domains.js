// An app's URLs, and its own domains with their certificates.
import { useState } from "preact/hooks";
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { nodeName, useRead } from "../../core/live.js";
import { startTask } from "../../core/tasks.js";
import { Ask, CommandButton, Question } from "../../ui/action.js";
import { Command } from "../../ui/command.js";
import { Field } from "../../ui/fields.js";
import { Badge, Card, SiteLink, Time } from "../../ui/parts.js";
import { PlannedQuestion } from "../../ui/plan.js";
import { Failure } from "../../ui/states.js";
import { table } from "../../ui/table.js";

const exampleDomain = "shop.example.org";

/** @param {{ app: string, close: () => void }} props */
function AddQuestion({ app, close }) {
  const [[typed, setTyped], [port, setPort], [target, setTarget]] = [useState(""), useState(""), useState("")];
  const [address, redirect] = [typed.trim(), target.trim()];
  const flags = [...(port ? ["--port", port] : []), ...(redirect ? ["--redirect", redirect] : [])];
  return html`
    <${Question} title="Add a domain" label="Add" command=${form("domain", "add", app, address || exampleDomain, ...flags)}
      whyNot=${!address && "Enter a domain first"} onClose=${close}
      start=${() => startTask(`Add ${address}`, "app.domain-add", { app, address, port: Number(port), redirect })}>
      <${Field} label="Domain" placeholder=${exampleDomain} value=${typed} onChange=${setTyped}
        help="It may have a path, as in example.org/api. The page then shows the DNS records to create. No VM restarts." />
      <div class="fields">
        <${Field} label="Port" type="number" min="1" max="65535" value=${port} onChange=${setPort} help="Empty: the app's web port" />
        <${Field} label="Or redirect to" value=${target} onChange=${setTarget} help="Another host, with the same path" />
      </div>
    <//>
  `;
}

/** @param {{ finding: Go.sites.Finding }} props */
function Result({ finding: f }) {
  return html`
    <div class="finding">
      <p>${f.problem ? html`<${Badge} tone="warn">not working<//>` : html`<${Badge} tone="good">works<//>`} <span class="dim">at ${f.node_name}</span></p>
      ${f.problem ? html`<small>${f.problem}</small>` : html`<${SiteLink} url=${f.url ?? ""} />`}
      ${f.records.length > 0 && html`<small>Create in DNS:</small>`}
      ${f.records.map((r) => html`<${Command} text="${r.name}. ${r.type} ${r.type === "TXT" ? `"${r.value}"` : r.value}" />`)}
    </div>
  `;
}

/** @param {{ finding: Go.sites.Finding }} props */
function Certificate({ finding: { certificate, certificate_problem, expires } }) {
  if (!certificate) return html`<p class="dim">none</p>`;
  return html`
    <p>
      <${Badge} tone=${certificate === "valid" ? "good" : certificate === "failed" ? "bad" : "warn"}>${certificate}<//>
      <small>${expires ? html`expires <${Time} time=${expires} />` : certificate_problem}</small>
    </p>
  `;
}

/** @param {{ app: string, rules: string[], onRemove: (address: string) => void }} props rules are as in a Formfile's DOMAIN */
function OwnDomains({ app, rules, onRemove }) {
  const { data, error } = useRead("app.domains", { app }, { everyMs: 60_000, live: false }); // each check makes the ingress ask DNS
  const rows = rules.map((rule) => {
    const [address, ...options] = rule.split(" ");
    return { address, options, findings: data?.filter((f) => f.host + (f.path ?? "") === address) ?? [] };
  });
  const noFinding = data
    ? html`<${Badge} tone="warn">not working<//><small>No ingress node serves this app. Start one with formd --ingress.</small>`
    : !error && html`<p class="loading" role="status"><span class="spinner" />Checking…</p>`;
  return html`
    ${error && html`<${Failure} error=${error} />`}
    ${table({
      label: "Own domains",
      rows,
      id: (d) => d.address,
      columns: [
        { title: "Own domain", cell: (d) => html`<strong>${d.address}</strong><small>${d.options.join(", ")}</small>` },
        { title: "Check", cell: (d) => (d.findings.length ? d.findings.map((f) => html`<${Result} finding=${f} />`) : noFinding) },
        { title: "Certificate", cell: (d) => d.findings.map((f) => html`<${Certificate} finding=${f} />`) },
        {
          title: "Actions",
          kind: "actions",
          cell: ({ address }) =>
            html`<${CommandButton} compact label="Remove…" command=${form("domain", "rm", app, address)} onClick=${() => onRemove(address)} />`,
        },
      ],
    })}
  `;
}

/** @param {import("./page.js").TabProps} props */
export function DomainsCard({ app, instance, status }) {
  const [removing, setRemoving] = useState("");
  const [round, setRound] = useState(0);
  const rules = instance.spec.domains ?? [];
  const given = instance.public.filter((u) => !u.own);
  const tools = html`
    <${Ask} compact label="Add a domain" command=${form("domain", "add", app, exampleDomain)}
      ask=${(/** @type {() => void} */ close) => html`<${AddQuestion} app=${app} close=${close} />`} />
  `;
  return html`
    <${Card} title="URLs" command=${form("urls", app)} tools=${tools}>
      ${given.map((u) => html`<p><${SiteLink} url=${u.url} /> <span class="dim">by ${u.nodes.map(nodeName).join(", ")}</span></p>`)}
      ${rules.length === 0 && status.no_urls && html`<p class="dim">${status.no_urls}.</p>`}
      ${
        rules.length > 0 &&
        html`<${OwnDomains} key="${round} ${status.ready > 0} ${rules}" app=${app} rules=${rules} onRemove=${setRemoving} />
          <p class="action"><button type="button" onClick=${() => setRound(round + 1)}>Check again</button><${Command} text=${form("domain", "check", app)} /></p>`
      }
      ${
        removing &&
        html`<${PlannedQuestion} route="app.plan-domain-remove" input=${{ app, address: removing }}
      title="Remove ${removing}?" label="Remove" tone="danger" command=${form("domain", "rm", app, removing)}
          onClose=${() => setRemoving("")} start=${() => startTask(`Remove ${removing}`, "app.domain-remove", { app, address: removing })} />`
      }
    <//>
  `;
}
