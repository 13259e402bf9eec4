// Words that several tabs of an app share.

/** The flags of the commands that wait. They match waitLimit in the Go package. */
export const waitFlags = ["--wait", "--timeout", "10m"];

/**
 * Returns the numbers of an app's replicas, including those that are still stopping.
 * @param {Go.api.Instance} instance
 */
export function slotsOf({ desired, replicas }) {
  return [...new Set([...Array(desired.replicas).keys(), ...replicas.map((r) => r.slot)])];
}

/**
 * Turns a clause of the command line into a sentence.
 * @param {string} text
 */
export function sentence(text) {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}

/**
 * Returns the time of day, with the date unless that is today.
 * @param {string} time
 */
export function clock(time) {
  const at = new Date(time);
  const day = at.toDateString() === new Date().toDateString() ? "" : `${at.toLocaleDateString("en", { month: "short", day: "numeric" })} `;
  return day + at.toTimeString().slice(0, 8);
}
