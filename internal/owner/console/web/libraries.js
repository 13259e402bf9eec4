// Copies the libraries' files and licences from their npm packages into static/lib, unchanged, and
// writes their versions and hashes to libraries.json. With --check, it only compares.
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";

/** The files of each package, by their name in static/lib. */
const libraries = {
  preact: { "preact.mjs": "dist/preact.mjs", "preact-hooks.mjs": "hooks/dist/hooks.mjs", "preact.LICENSE.txt": "LICENSE" },
  htm: { "htm.mjs": "dist/htm.mjs", "htm.LICENSE.txt": "LICENSE" },
  uplot: { "uplot.mjs": "dist/uPlot.esm.js", "uplot.css": "dist/uPlot.min.css", "uplot.LICENSE.txt": "LICENSE" },
  "@xterm/xterm": { "xterm.mjs": "lib/xterm.mjs", "xterm.css": "css/xterm.css", "xterm.LICENSE.txt": "LICENSE" },
  "@xterm/addon-fit": { "xterm-fit.mjs": "lib/addon-fit.mjs", "xterm-fit.LICENSE.txt": "LICENSE" },
};

/**
 * @param {string} path
 * @param {Buffer} content
 */
function writeOrCompare(path, content) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, content);
  } else if (!readFileSync(path).equals(content)) {
    console.error(`${path} differs from the pinned package; run: npm run libraries`);
    process.exitCode = 1;
  }
}

const pinned = Object.entries(libraries).map(([name, files]) => {
  const { version, license } = JSON.parse(readFileSync(`node_modules/${name}/package.json`, "utf8"));
  const hashes = Object.entries(files).map(([file, source]) => {
    const content = readFileSync(`node_modules/${name}/${source}`);
    writeOrCompare(`static/lib/${file}`, content);
    return [file, createHash("sha256").update(content).digest("hex")];
  });
  return { name, version, license, sha256: Object.fromEntries(hashes) };
});
writeOrCompare("libraries.json", Buffer.from(`${JSON.stringify(pinned, null, 2)}\n`));
