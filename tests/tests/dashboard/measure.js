// Usage: node measure.js LOGIN_URL SERVICE
//
// Prints the size of the first load, the times from a navigation without cache until the overview is painted, and the
// times from the leader's timestamp of a change until it is painted. The changes scale SERVICE up by one and back.

const { launch } = require("./browser.js");

const LOADS = 5;
const CHANGES = 10;

/** Runs in the page. Sets a performance mark after each frame that shows a new number of tasks. */
function markPaints() {
  let shown = "";
  new MutationObserver(() => {
    const text = document.querySelector("[data-total=Tasks] strong")?.textContent ?? "";
    if (text === shown) return;
    shown = text;
    requestAnimationFrame(() => setTimeout(() => performance.mark("painted", { detail: Date.now() })));
  }).observe(document, { subtree: true, childList: true, characterData: true });
}

/**
 * Runs in the page, and returns the change's wall time in milliseconds.
 * @param {{reference: string, step: number}} change
 */
async function scale({ reference, step }) {
  /** @type {typeof import("../../../manager/dashboard/web/src/api/calls.js")} */
  const { call } = await import(`${location.origin}/src/api/calls.js`);
  const read = async () => (await call("Control/GetService", { reference })).service.service;
  const replicas = ((await read()).spec.replicated?.replicas ?? 0) + step;
  performance.clearMarks();
  await call("Control/ScaleServices", { scales: [{ reference, replicas }] });
  return Number((await read()).meta.updatedAt) / 1e6;
}

/** @param {import("playwright-core").Page} page */
async function nextPaint(page) {
  await page.waitForFunction(() => performance.getEntriesByName("painted").length, null, { polling: 250 });
  return page.evaluate(() => {
    const { startTime, detail } = /** @type {PerformanceMark} */ (performance.getEntriesByName("painted")[0]);
    return { sinceNavigation: startTime, wall: Number(detail) };
  });
}

/** @param {import("playwright-core").Page} page @param {string} url @param {string} reference */
async function measure(page, url, reference) {
  const devtools = await page.context().newCDPSession(page);
  await page.addInitScript(markPaints);
  await page.goto(url);
  await nextPaint(page);
  // The overview loads the other pages in the background. They count as part of the first load.
  const loadRest = () => page.evaluate(async () => void (await import(`${location.origin}/src/pages.js`)));
  await loadRest();
  /** @param {string} name */
  const total = async (name) => Number((await page.innerText(`[data-total=${name}] strong`)).replaceAll(",", ""));
  const result = {
    first_load_bytes: await page.evaluate(() =>
      performance
        .getEntries()
        .reduce((sum, entry) => sum + (entry instanceof PerformanceResourceTiming ? entry.transferSize : 0), 0),
    ),
    services: await total("Services"),
    tasks: await total("Tasks"),
    overview_ms: /** @type {number[]} */ ([]),
    change_ms: /** @type {number[]} */ ([]),
  };
  for (let round = 0; round < LOADS; round++) {
    await devtools.send("Network.clearBrowserCache");
    await page.reload();
    result.overview_ms.push(Math.round((await nextPaint(page)).sinceNavigation));
    await loadRest();
  }
  for (let round = 0; round < CHANGES; round++) {
    const changed = await page.evaluate(scale, { reference, step: round % 2 ? -1 : 1 });
    result.change_ms.push(Math.round((await nextPaint(page)).wall - changed));
  }
  return result;
}

async function main() {
  const [url, service] = process.argv.slice(2);
  if (!service) throw new Error("usage: measure.js LOGIN_URL SERVICE");
  const browser = await launch();
  try {
    console.log(JSON.stringify(await measure(await browser.newPage(), url, service)));
  } finally {
    await browser.close();
  }
}

main();
