// The form's options. One list of flags makes both the request and the command beside it.
import { form } from "../../core/format.js";

/** @typedef {"image" | "folder" | "compose" | "cid"} Kind */
/** @typedef {"ship" | "up" | "down"} Verb */

/**
 * @typedef {object} Draft
 * @property {Kind} kind
 * @property {Partial<Record<Kind, string>>} sources
 * @property {boolean} [isFilled] with the source of the present release
 * @property {boolean} down takes a compose project down
 * @property {Record<string, string>} values by the key of an option
 * @property {(Go.deploying.Secret & { id: number })[]} secrets
 */

/**
 * @typedef {object} Option
 * @property {string} flag
 * @property {string} label
 * @property {"words" | "lines" | "switch"} [kind] words and lines repeat the flag
 * @property {string} [example] of a value; a default is named in help
 * @property {string} [help]
 * @property {[string, string][]} [choices]
 * @property {boolean} [more] folded away
 * @property {boolean} [builds] only for a folder
 */

/** @type {Option} */
const hosts = { flag: "on", label: "Hosts", help: "Such as berlin,paris or me or any", more: true };
/** @type {Option} */
const copies = {
  flag: "replicate",
  label: "Copies of the data",
  more: true,
  choices: [
    ["", "Default"],
    ["sync", "sync"],
    ["strict", "strict"],
    ["async", "async"],
    ["off", "off"],
  ],
};
/** @type {Option[]} */
const undoing = [
  { flag: "ready-within", label: "Undo unless ready within", help: "Default: 3m or more", more: true },
  { flag: "no-rollback", label: "Keep a release that fails", kind: "switch", more: true },
];
/** @type {Option[]} */
const dataChoices = [
  { flag: "keep-disk", label: "Keep the app's data where the release changes the same file", kind: "switch", more: true },
  { flag: "drop-commits", label: "Discard what was committed", kind: "switch", more: true },
  { flag: "separate-data", label: "Let each replica have its own data", kind: "switch", more: true },
];
/** @type {Option} */
const noCache = { flag: "no-cache", label: "Build without the cache", kind: "switch", more: true };
/** @type {Option} */
const project = { flag: "project-name", label: "Project name", help: "Default: the file's, or its folder's" };
/** @type {Option} */
const orphans = { flag: "remove-orphans", label: "Take down services that left the file", kind: "switch" };

/** @type {Record<Verb, Option[]>} */
const optionsByVerb = {
  ship: [
    { flag: "name", label: "Name", help: "Default: the source's" },
    { flag: "replicas", label: "Replicas", help: "Default: 1. Replicas share no files" },
    { flag: "memory", label: "Memory", help: "Such as 1G. Default: 512M" },
    { flag: "public", label: "Public ports", kind: "words", help: "Open to anybody, such as 80" },
    { flag: "domain", label: "Domain", help: "Your own, such as example.org" },
    { flag: "volume", label: "Volumes", kind: "words", help: "No release touches them. Such as /data:10G" },
    {
      flag: "env",
      label: "Variables",
      kind: "lines",
      example: "NAME=value",
      help: "One a line. Members can read them. NAME- removes one.",
    },
    hosts,
    copies,
    { flag: "region", label: "Region", more: true },
    { flag: "cpus", label: "CPUs", help: "Default: 1", more: true },
    { flag: "disk", label: "Disk", help: "Default: 5G", more: true },
    { flag: "expose", label: "Private ports", kind: "words", help: "For other apps, such as 5432", more: true },
    { flag: "command", label: "Command", more: true },
    { flag: "entrypoint", label: "Entrypoint", more: true },
    { flag: "label", label: "Node labels", kind: "words", help: "Such as disk=ssd", more: true },
    { flag: "target", label: "Dockerfile stage", more: true, builds: true },
    { flag: "build-arg", label: "Build arguments", kind: "lines", example: "NAME=value", more: true, builds: true },
    ...undoing,
    ...dataChoices,
    { flag: "ephemeral", label: "Give up the files that the app writes", kind: "switch", more: true },
    { flag: "new-disk", label: "Start with an empty disk", kind: "switch", more: true },
    { flag: "reset", label: "Drop the options of earlier releases", kind: "switch", more: true },
    { ...noCache, builds: true },
  ],
  up: [
    project,
    { flag: "public", label: "Public services", kind: "words", help: "Anybody can reach their first port" },
    { flag: "private", label: "Private services", kind: "words", help: "No longer public" },
    { flag: "profile", label: "Profiles", kind: "words", help: "Besides the services without one" },
    hosts,
    copies,
    ...undoing,
    ...dataChoices,
    { flag: "force-recreate", label: "Restart unchanged services", kind: "switch", more: true },
    orphans,
    noCache,
  ],
  down: [project, { flag: "volumes", label: "Also delete the services that have data", kind: "switch" }, orphans],
};

/**
 * @param {Draft} draft
 * @returns {Verb}
 */
export function verbOf({ kind, down }) {
  if (kind !== "compose") return "ship";
  return down ? "down" : "up";
}

/**
 * Returns the options that apply, each with the key of its value. A flag of form ship may mean something else to form up.
 * @param {Draft} draft
 */
export function optionsOf(draft) {
  const verb = verbOf(draft);
  return optionsByVerb[verb]
    .filter((option) => !option.builds || draft.kind === "folder")
    .map((option) => ({ ...option, key: `${verb === "ship" ? "app" : "project"} ${option.flag}` }));
}

/**
 * @param {Draft} draft
 * @returns {Go.deploying.Flag[]}
 */
export function flagsOf(draft) {
  return optionsOf(draft).flatMap(({ flag, kind, key }) => {
    const text = draft.values[key] ?? "";
    const values = kind === "words" ? text.split(/[\s,]+/) : kind === "lines" ? text.split("\n") : [text.trim()];
    return values.filter((value) => value.trim()).map((value) => ({ name: flag, value: kind === "switch" ? "" : value }));
  });
}

/** @param {Draft} draft */
export function secretsOf(draft) {
  return draft.secrets.filter((s) => s.name || s.value).map(({ name, value, env }) => ({ name: name.trim(), value, env }));
}

/**
 * Returns the command that does the same. It would ask for the values of the secrets.
 * @param {Draft} draft
 * @param {string | Go.deploying.Source} source
 */
export function commandOf(draft, source) {
  const verb = verbOf(draft);
  const files = typeof source === "string" ? [] : source.files.flatMap((file) => ["-f", file]);
  const flags = flagsOf(draft).flatMap(({ name, value }) => [`--${name}`, value || undefined]);
  if (verb !== "ship") return form(verb, verb === "up" && "-d", ...files, ...flags);
  const secrets = secretsOf(draft).flatMap(({ name, env }) => [env ? "--secret-env" : "--secret", name]);
  return form(verb, typeof source === "string" ? source : source.folder, ...files, ...flags, ...secrets, "--wait");
}
