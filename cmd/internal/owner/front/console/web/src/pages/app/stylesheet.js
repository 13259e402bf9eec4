// The styles of a library, loaded with its script.

/** @type {Map<string, Promise<unknown>>} */
const loading = new Map();

/** @param {string} href */
export function loadStylesheet(href) {
  const loaded =
    loading.get(href) ??
    new Promise((onload, reject) => {
      const onerror = () => {
        loading.delete(href);
        reject(new Error(`${href} cannot be loaded; check that form ui still runs, and reload the page`));
      };
      document.head.prepend(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload, onerror }));
    });
  loading.set(href, loaded);
  return loaded;
}
