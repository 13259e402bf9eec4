// The address of the present page. It is in the fragment, so the console has only one document.
import { Signal } from "./signal.js";

function readPath() {
  const parts = location.hash.startsWith("#/") ? location.hash.slice(2).split("/").filter(Boolean) : [];
  try {
    return parts.map(decodeURIComponent);
  } catch {
    return parts; // a stray % is text
  }
}

/** The parts of the address, such as ["apps", "web", "logs"]. */
export const path = new Signal(readPath());

addEventListener("hashchange", () => {
  path.value = readPath();
});

/**
 * Returns the address of a page.
 * @param {...string} parts
 */
export function to(...parts) {
  return `#/${parts.filter(Boolean).map(encodeURIComponent).join("/")}`;
}

/**
 * Returns the word by which commands and addresses name an app: its name, unless another owner's app could have it too.
 * @param {{ id: string, name: string, owner?: string }} app
 */
export function appRef(app) {
  return app.owner ? app.id : app.name;
}
