// Runs the CLI as a user. Each user has a context of the same name.

const { execFileSync, spawn } = require("node:child_process");
const { createInterface } = require("node:readline");

const CLI = String(process.env.TEST_CLI);

/** @param {string[]} args */
const run = (...args) => execFileSync(CLI, args, { encoding: "utf8", stdio: "pipe" });

/**
 * Runs a command as the administrator.
 * @param {string} line Split at spaces.
 * @param {string[]} rest
 */
exports.shoal = (line, ...rest) => run("--context", "alice", ...line.split(" "), ...rest);

/** @param {string} user @param {string} file */
exports.importContext = (user, file) => run("context", "import", user, file);

/** @type {import("node:child_process").ChildProcess[]} */
const tunnels = [];

/**
 * Starts `shoal dashboard`, and returns its login link.
 * @param {string} user
 */
exports.startTunnel = async (user) => {
  const child = spawn(CLI, ["--context", user, "dashboard", "--no-open"], { stdio: ["ignore", "pipe", "inherit"] });
  tunnels.push(child);
  for await (const line of createInterface(child.stdout)) {
    const link = /http:\S+#code=\S+/.exec(line);
    if (link) return link[0];
  }
  throw new Error("`shoal dashboard` printed no link");
};

exports.stopTunnels = () => tunnels.forEach((child) => child.kill());
