// The SDK asks for Node 20, but Debian 12 and Ubuntu 24.04 have 18. There, "node --import ./node18.js" adds two
// globals, chooses the SDK's ES module, and hides undici, so that the SDK uses Node's own fetch.
import { File } from "node:buffer";
import { webcrypto } from "node:crypto";
import { register } from "node:module";

if (process.version.startsWith("v18.")) {
  Object.assign(globalThis, { File, crypto: webcrypto });
  const hook = 'export const resolve = (name, _, next) => next({ e2b: "e2b/dist/index.mjs", undici: "absent" }[name] ?? name)';
  register(`data:text/javascript,${encodeURIComponent(hook)}`);
}
