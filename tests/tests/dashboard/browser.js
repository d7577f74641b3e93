// Starts Debian's Chromium.

const { chromium } = require("playwright-core");

exports.launch = () => chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-proxy-server"] });
