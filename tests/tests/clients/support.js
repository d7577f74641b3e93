// Helpers shared by the Node.js scenarios.
"use strict";

const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");

/** The only image that the test host has at the start. */
const IMAGE = "busybox:1";

/** Returns a command that runs `script` and then waits, but exits at once on SIGTERM.
 * @param {string} script */
function idleAfter(script) {
  return ["sh", "-c", `trap exit TERM; ${script}; sleep 1000 & wait`];
}

/** Creates a temporary directory with these files and returns its path.
 * @param {Record<string, string>} files */
function directoryWith(files) {
  const directory = fs.mkdtempSync(path.join(os.tmpdir(), "scenario-"));
  for (const [name, content] of Object.entries(files)) {
    fs.writeFileSync(path.join(directory, name), content);
  }
  return directory;
}

module.exports = { IMAGE, directoryWith, idleAfter };
