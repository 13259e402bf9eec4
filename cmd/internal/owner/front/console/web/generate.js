// Writes the generated files that form embeds. With --check, it only compares.
//   - static/lib: the libraries' files and licences from their npm packages, unchanged.
//   - libraries.json: their versions and hashes.
//   - static/bundle: src as one script and one stylesheet, because a browser pays about 10 ms for each request.
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { buildSync } from "esbuild";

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
 * @param {Uint8Array} content
 */
function writeOrCompare(path, content) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, content);
  } else if (!readFileSync(path).equals(content)) {
    console.error(`${path} is out of date; run: npm run generate`);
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

const banner = "/* Code generated from src by npm run generate. DO NOT EDIT. */";
const { outputFiles } = buildSync({
  entryPoints: ["src/start.js", "src/start.css"],
  outdir: "static/bundle",
  entryNames: "[name].min",
  bundle: true,
  format: "esm",
  packages: "external", // the page's import map leads to static/lib
  minifyWhitespace: true, // names stay, so that a stack trace can be read
  banner: { js: banner, css: banner },
  write: false,
});
for (const { path, contents } of outputFiles) writeOrCompare(path, contents);
