// The readers of an app, and the result of form verify.
import { form } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRead } from "../../core/live.js";
import { Icon } from "../../ui/icon.js";
import { Badge, Card } from "../../ui/parts.js";
import { Notice, whenRead } from "../../ui/states.js";
import { ReaderMatrix } from "./matrix.js";
import { SharedVM, SilentNodes, whenAppChanges } from "./shared.js";

/** @typedef {import("./shared.js").TabProps} TabProps */

/** @param {{ instance: Go.api.Instance, audience: Go.readers.Audience }} props */
function Answer({ instance, audience }) {
  const [first, ...rest] = audience.summary.split(/(?<=\.) /);
  const isOpen = audience.readers.some((r) => r.kind === "any-node" && r.secrets);
  const [tone, label, text] = instance.simulated
    ? ["bad", "UNPROTECTED", "It is marked confidential, but accepts simulated processors, so its hosts can read and change it."]
    : instance.confidential
      ? [
          "good",
          instance.locked ? "confidential and locked" : "confidential",
          "Its hosts have its memory, disks and secrets only encrypted.",
        ]
      : isOpen
        ? ["warn", "any node may host it", "To limit that, name the hosts that you trust when you deploy it (--on)."]
        : ["info", "named hosts", "Its data goes only to the hosts that its owner has named."];
  return html`
    <section class="card answer ${tone}">
      <${Icon} name=${instance.confidential && !instance.simulated ? "shield" : "eye"} />
      <div>
        <h2>${first}</h2>
        ${rest.length > 0 && html`<p>${rest.join(" ")}</p>`}
        <p class="row"><${Badge} tone=${tone}>${label}<//><span class="dim">${text}</span></p>
      </div>
    </section>
  `;
}

/** @type {Record<string, import("../../ui/parts.js").Tone>} */
const verdictTones = { ok: "good", unchecked: "dim", weak: "warn" };

/** @param {TabProps} props */
function Verification({ app, instance }) {
  // It reads the whole pack, so it repeats only when the app changes.
  const reading = useRead("trust.verify", { app }, whenAppChanges(instance, Number.POSITIVE_INFINITY));
  const show = (/** @type {Go.appdata.Verification} */ { verified, links, conclusion }) => html`
    <${Notice} tone=${!verified ? "bad" : instance.simulated ? "warn" : "good"}><p class="lines">${conclusion}</p><//>
    <ol class="links">
      ${links.map(
        (l) =>
          html`<li><strong>${l.link}</strong><span><${Badge} tone=${verdictTones[l.verdict] ?? "bad"}>${l.verdict}<//></span><p>${l.text}</p></li>`,
      )}
    </ol>
  `;
  return html`<${Card} title="From the owner to the running app" command=${form("verify", app)}>${whenRead(reading, "and checking its signatures and files", show)}<//>`;
}

/** @param {TabProps} props */
export function TrustTab({ app, instance }) {
  const reading = useRead("trust.readers", { app }, whenAppChanges(instance));
  const show = (/** @type {Go.readers.Audience} */ audience) => html`
    <${Answer} instance=${instance} audience=${audience} />
    <${SilentNodes} nodes=${audience.silent} />
    <${Card} title="Who can read what" command=${form("inspect", app)}>
      <${ReaderMatrix} readers=${audience.readers} isOwner=${audience.is_owner} />
      <small>
        This machine has checked the signatures behind each row, except where it says “not proven”. A node can withhold a statement, but it cannot
        forge one. ${!audience.asked_nodes && "Former hosts may be missing, because only a key that may read this app can ask for those."}
      </small>
    <//>
  `;
  return html`
    <${SharedVM} app=${app} instance=${instance} />
    ${whenRead(reading, "the signed statements", show)}
    <${Verification} app=${app} instance=${instance} />
  `;
}
