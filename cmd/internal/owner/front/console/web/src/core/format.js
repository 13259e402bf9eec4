// Sizes, times and commands, written as the command line writes them.

/** @param {number} n */
export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = n < 1024 ? 0 : Math.min(Math.floor(Math.log2(n) / 10), units.length - 1);
  return `${Number((n / 1024 ** power).toFixed(power ? 1 : 0))} ${units[power]}`;
}

/**
 * Returns "1,000". The first call of toLocaleString would delay the first page, while it loads its tables.
 * @param {number} n a whole number
 */
export function digits(n) {
  return String(n).replace(/\B(?=(\d{3})+$)/g, ",");
}

/**
 * @param {number} n
 * @param {string} one
 * @param {string} [many]
 */
export function count(n, one, many = `${one}s`) {
  return `${digits(n)} ${n === 1 ? one : many}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

/**
 * Returns "5 min ago" or "in 3 days".
 * @param {string} time
 */
export function fromNow(time) {
  const seconds = (Date.now() - Date.parse(time)) / 1000;
  if (Math.abs(seconds) < 5) return "just now";
  return seconds < 0 ? `in ${duration(-seconds)}` : `${duration(seconds)} ago`;
}

/**
 * Abbreviates a key, an ID or a CID.
 * @param {string} id
 */
export function short(id) {
  return id.length <= 16 ? id : `${id.slice(0, 8)}…${id.slice(-6)}`;
}

/**
 * Returns a form command, quoted for a shell. Words that are false or undefined are left out.
 * @param {...(string | number | false | undefined)} words
 */
export function form(...words) {
  const quote = (/** @type {string} */ word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
  return ["form", ...words.filter((word) => word !== false && word !== undefined).map((word) => quote(String(word)))].join(" ");
}
