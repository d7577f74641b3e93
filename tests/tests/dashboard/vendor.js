// Checks that manager/dashboard/web/vendor has exactly these files of the pinned packages. `--write` copies them there.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");

const FILES = {
  "@xterm/addon-fit": ["lib/addon-fit.mjs"],
  "@xterm/xterm": ["lib/xterm.mjs", "css/xterm.css"],
  htm: ["dist/htm.mjs"],
  preact: ["dist/preact.mjs", "hooks/dist/hooks.mjs"],
  uplot: ["dist/uPlot.esm.js", "dist/uPlot.min.css"],
};

const vendor = path.join(__dirname, "../../../manager/dashboard/web/vendor");
const packages = path.join(__dirname, "../../../target/clients/dashboard/node_modules");
const expected = [];
for (const [name, files] of Object.entries(FILES)) {
  for (const file of [...files, "LICENSE"]) {
    const original = path.join(packages, name, file);
    const copy = path.join(vendor, path.basename(name), path.basename(file));
    if (process.argv.includes("--write")) fs.cpSync(original, copy);
    assert.ok(fs.readFileSync(copy).equals(fs.readFileSync(original)), `${copy} differs from ${original}`);
    expected.push(copy);
  }
}
const found = fs.readdirSync(vendor, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
assert.deepEqual(new Set(found.map((entry) => path.join(entry.parentPath, entry.name))), new Set(expected));
