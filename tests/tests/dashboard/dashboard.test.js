// Operates the cluster of main.rs through the dashboard. The cases run in order, and a console error fails them.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const { after, afterEach, before, test } = require("node:test");
const { launch } = require("./browser.js");
const { importContext, shoal, startTunnel, stopTunnels } = require("./cli.js");

/** @import { Browser, Page } from "playwright-core" */

const TIMEOUT_MS = 60_000;
const MARKUP = "<img src=x onerror=alert(1)>";

/** @type {Browser} */
let browser;
/**
 * The administrator's tab.
 * @type {Page}
 */
let page;
let loginLink = "";
/** @type {string[]} */
const errors = [];

before(async () => {
  importContext("alice", String(process.env.TEST_CONTEXT));
  shoal("stack deploy --detach shop -c", `${__dirname}/compose.yaml`);
  shoal("service create --detach --name private --replicas 0 busybox:1 true");
  browser = await launch();
  loginLink = await startTunnel("alice");
  page = await open(loginLink);
});

afterEach(() => assert.deepEqual(errors.splice(0), []));

after(async () => {
  await browser?.close();
  stopTunnels();
});

test("logs in, and explains problems on the overview", async () => {
  await card("Needs attention")
    .getByText(/constraint-unmet/)
    .waitFor();
  await card("Nodes").getByTitle("shop_web.2: Running").waitFor();
  assert.doesNotMatch(page.url(), /code/);
  await page.reload();
  await card("Nodes").getByText("Leader").waitFor();
});

test("scales a service by keyboard", async () => {
  await visit("services/shop_web");
  await button("Scale").press("Enter");
  await page.getByLabel("Replicas").waitFor();
  await page.keyboard.type("3");
  await page.getByText("shoal service scale shop_web=3").waitFor();
  await page.keyboard.press("Enter");
  await page.getByText("3 of 3 running").waitFor();
  await card("Usage").locator("canvas").nth(2).waitFor();
});

test("follows and searches the logs of all replicas", async () => {
  await visit("services/shop_web/logs");
  await logLines(MARKUP).last().waitFor();
  for (const slot of [1, 2, 3]) writeLog(slot, `echo "it's (new)"`);
  await logLines("it's (new)").nth(2).waitFor();

  await page.getByRole("log").evaluate((log) => log.scrollBy(0, -500));
  await card("Logs").getByText("Paused").waitFor();
  writeLog(1, String.raw`printf 'me\033[38:5:2man\033(Bwh\033]0;title\007ile\n'`);
  await button("Follow").click();
  await logLines("meanwhile").waitFor();

  await page.getByLabel("Search").fill("IT'S (");
  await page.getByText(String.raw`'--grep=(?i)IT'\''S \('`).waitFor();
  await page.locator("mark").nth(2).waitFor();
  assert.equal(await logLines("").count(), 3);
  await page.getByLabel("Regular expression").check();
  await page.getByRole("alert").getByText("unclosed group").waitFor();
});

test("shows markup as text", async () => {
  for (const path of ["services/shop_web/spec", "services/shop_web/logs", `stacks/${encodeURIComponent(MARKUP)}`]) {
    await visit(path);
    await page.getByText(MARKUP).first().waitFor();
    assert.equal(await page.locator("main img").count(), 0);
  }
});

test("keeps only the newest lines of a flood", async () => {
  await visit("services/shop_web/logs");
  await logLines("meanwhile").waitFor();
  writeLog(1, "seq 20000");
  await page.getByRole("log").getByText("20000", { exact: true }).waitFor();
  await page.getByRole("log").evaluate((log) => log.scrollBy(0, -500));
  await button("Follow").waitFor();
  assert.equal(await logLines("").count(), 2000);
});

test("finds the cause of last night's restarts in three clicks", async () => {
  shoal("stack deploy --detach night -c", `${__dirname}/night.yaml`);
  await visit("stacks/night");
  await row("night_migrate").getByText("Completed").waitFor();
  await row("night_worker").getByText("Healthy").waitFor();
  await visit("services/night_worker");
  await page.getByText("Limit20 MiB").waitFor();
  shoal("service update --detach --env-add CACHE=unbounded night_worker");
  await visit("services/night_worker/timeline");
  await row("Out of memory").nth(9).waitFor();

  await visit("overview");
  await card("Needs attention").getByRole("link", { name: "night_worker" }).first().click();
  await page.getByText("Limit20 MiB").waitFor();
  await screenshots("summary");
  await page.getByRole("link", { name: "Timeline" }).click();
  await row("environment").getByText("alice").waitFor();
  await screenshots("timeline");
  await row("Out of memory").last().getByRole("link", { name: "Show logs" }).click();
  await logLines(`loading ${MARKUP}`).first().waitFor();
  await screenshots("logs");

  await visit("stacks/night");
  await row("night_worker")
    .getByText(/Crash loop|Down|Degraded/)
    .waitFor();
  await page.getByRole("link", { name: "Logs" }).click();
  await page.getByLabel("Search").fill("migrated");
  await page.getByLabel("Context").selectOption("3");
  await logLines("night_migrate.1@").filter({ hasText: "adding a column" }).waitFor();
  shoal("stack rm night");
});

test("opens a shell in a task", async () => {
  await visit("services/shop_web");
  await row("shop_web.2").getByRole("link", { name: "Shell" }).click();
  await page.getByText("Attached").waitFor();
  await page.keyboard.type("echo $((6 * 7))nd\n");
  await card("Shell").getByText("42nd").waitFor();
  await page.keyboard.type("exit 3\n");
  await page.getByText("Exited with code 3").waitFor();
});

test("an operator restarts, promotes, rolls back and runs a job", async () => {
  const tab = await openAs("olga", "operator");
  await visit("services/shop_api/revisions", tab);
  await act("Restart", "service update --force shop_api", tab);
  await card("Rollout", tab).getByText("Completed", { exact: true }).waitFor();
  shoal("service update --env-add RELEASE=2 shop_api");
  await act("Promote", "service promote shop_api", tab);
  await card("Rollout", tab).getByText("Completed", { exact: true }).waitFor();
  await act("Roll back", "service rollback shop_api", tab);
  await card("Rollout", tab).getByText("Rolled back", { exact: true }).waitFor();
  await visit("services/shop_report", tab);
  await act("Run now", "job run shop_report", tab);
  await card("Runs", tab).getByText("Completed", { exact: true }).waitFor();
  await tab.getByLabel("Log out").click();
  await tab.getByText("Log in to Shoal").waitFor();
  await tab.close();
});

test("an operator with a token does the daily work", async () => {
  const [tab, token] = [await open(new URL(loginLink).origin), shoal("token create --user olga").trim()];
  for (const [text, expected] of Object.entries({ wrong: tab.getByRole("alert"), [token]: card("Nodes", tab) })) {
    await tab.getByLabel("Token").fill(text);
    await button("Log in", tab).click();
    await expected.waitFor();
  }
  assert.notEqual(await tab.evaluate(() => localStorage.getItem("shoal.token")), token);

  shoal("image tag busybox:1 busybox:2");
  await visit("services/shop_report/spec", tab);
  await act("Change image", "service update --image busybox:2 shop_report", tab, { Image: "busybox:2" });
  await act("Set variable", "service update --env-add 'A=b c' shop_report", tab, { Name: "A", Value: "b c" });
  await act("Suspend", "job suspend shop_report", tab);
  await act("Resume", "job resume shop_report", tab);
  for (const part of [/busybox:2/, /A=b c/]) assert.match(shoal("service inspect shop_report"), part);

  for (const kind of ["secret", "config"]) {
    await visit(`${kind}s`, tab);
    await act("Create", `${kind} create --label com.docker.stack.namespace=shop shop_key -`, tab, {
      Name: "key",
      Content: "old",
    });
    if (kind === "config") await visit("configs/shop_key", tab);
    await act("Update", `${kind} update shop_key -`, tab, { Content: `é${MARKUP}` });
  }
  await card("Content", tab).getByText(`é${MARKUP}`).waitFor();
  await act("Remove", "config rm shop_key", tab);

  await visit("services/shop_web/logs", tab);
  const [download] = await Promise.all([tab.waitForEvent("download"), button("Download", tab).click()]);
  assert.ok(fs.readFileSync(await download.path(), "utf8").split("\n").length > 20_000);
  await visit("nodes", tab);
  await row(" free", tab).nth(2).waitFor();

  shoal("exec shop_db.1 touch /data/kept");
  await visit("volumes/shop_data", tab);
  await act("Back up", `volume backup --node ${shoal("service ps shop_db --format {{.Node}}").trim()} shop_data`, tab);
  await tab.close();
  shoal("exec shop_db.1 rm /data/kept");
  await visit("volumes/shop_data");
  await act(
    "Restore",
    `volume restore --replica 1 --backup ${await card("Backups").locator("code").first().innerText()} shop_data`,
  );
  assert.equal(shoal("service run shop_db ls /data").trim(), "kept");
});

test("shows the other pages, also on a phone", async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  for (const [path, text] of Object.entries({
    stacks: "shop",
    "stacks/shop": "shop_db",
    "stacks/shop/revisions": "Current",
    services: "private",
    "services/shop_web/events": "replicas.new=3",
    jobs: "0 0 29 2",
    routes: "shop.localhost",
    volumes: "Backed up",
    "volumes/shop_data": " B",
    events: "run_complete",
    users: "Operator",
    "audit/olga": "Routing/Promote",
  })) {
    await visit(path);
    await row(text).first().waitFor();
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), path);
  }
  await page.setViewportSize({ width: 1280, height: 720 });
});

test("a viewer sees no actions and no other stack, and nothing after a revocation", async () => {
  const tab = await openAs("victor", "viewer");
  for (const [path, text] of Object.entries({
    services: "shop_web",
    "services/shop_api": "shop_api.1",
    jobs: "shop_report",
    nodes: "three",
    volumes: "shop_data",
  })) {
    await visit(path, tab);
    await row(text, tab).first().waitFor();
    assert.deepEqual(await tab.locator(".actions button, [role=alert]").allTextContents(), []);
    assert.deepEqual(await tab.getByRole("link", { name: /Shell|Users|Audit|private/ }).allTextContents(), []);
  }
  const session = row("victor").filter({ hasText: "Session" }).locator("code");
  await visit("users");
  shoal("token rm", await session.innerText());
  await tab.getByText("Log in to Shoal").waitFor();
  assert.equal(await tab.evaluate(() => localStorage.length), 0);
  await tab.close();
});

test("refuses a used login link", async () => {
  const tab = await open(loginLink);
  await tab.locator(".login").getByRole("alert").waitFor();
  await tab.close();
});

test("refuses an expired token", async () => {
  const token = shoal("token create --user alice --expires 2s").trim();
  const tab = await open(new URL(loginLink).origin);
  await tab.getByText("Log in to Shoal").waitFor();
  await tab.evaluate((value) => localStorage.setItem("shoal.token", value), token);
  await tab.reload();
  await tab.locator(".login").getByText("expired").waitFor();
  await tab.close();
});

test("refuses a page of another origin", async (context) => {
  const server = http.createServer((_request, response) => response.end("another site")).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  const tab = await browser.newPage();
  await tab.goto(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}/`);
  const refusal = tab.waitForEvent("console");
  await tab.evaluate((host) => void new WebSocket(`ws://${host}/ws`), new URL(loginLink).host);
  assert.match((await refusal).text(), /response code: 403/);
  await tab.close();
});

test("asks before a loss, and changes nothing without a confirmation", async () => {
  const file = `${process.env.HOME}/wiki.json`;
  for (const allow of [undefined, ["192.0.2.0/24"]]) {
    const routes = [{ host: "wiki.localhost", port: 8000, allow }];
    const web = { image: "busybox:1", deploy: { replicas: 0 }, "x-shoal": { routes } };
    fs.writeFileSync(file, JSON.stringify({ services: { web } }));
    shoal("stack deploy --detach wiki -c", file);
  }
  const spec = () => JSON.stringify(JSON.parse(shoal("service inspect wiki_web"))[0].Spec);
  await visit("stacks/wiki/revisions");
  const question = page.getByRole("dialog", { name: "This change causes a loss" });
  const rollBack = page.getByRole("dialog", { name: "Roll back" }).getByRole("button", { name: "Roll back" });
  await button("Roll back").first().click();
  await rollBack.click();
  await question.getByText(/wiki\.localhost/).waitFor();
  await question.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("alert").getByText("The review refuses this change").waitFor();
  assert.match(spec(), /192\.0\.2\.0/);
  await rollBack.click();
  await question.getByRole("button", { name: "Accept the loss" }).click();
  await page.getByText("Applied to wiki").waitFor();
  assert.doesNotMatch(spec(), /192\.0\.2\.0/);
});

test("drains and activates a node", async () => {
  await visit("nodes");
  await page.getByRole("link", { name: "three" }).click();
  await card("Details").waitFor();
  await act("Drain", "node update --availability drain three");
  await card("Tasks").getByText("No tasks").waitFor();
  await act("Activate", "node update --availability active three");
  await button("Drain").waitFor();
});

test("reports the death of its manager, and continues with another", async () => {
  const manager = (await page.getByText("Connected to").innerText()).replace("Connected to ", "");
  shoal(
    `service create --name survivor --init --constraint node.hostname!=${manager} busybox:1 sh -c`,
    "echo before; sleep 1d",
  );
  await visit("services/survivor/logs");
  await logLines("before").waitFor();
  // A quick failover shows the banner only briefly, so its texts are recorded.
  const banners = await page.locator(".banner").evaluateHandle((banner) => {
    const texts = /** @type {string[]} */ ([]);
    new MutationObserver(() => texts.push(banner.textContent)).observe(banner, {
      childList: true,
      characterData: true,
      subtree: true,
    });
    return texts;
  });
  process.kill(JSON.parse(String(process.env.TEST_DAEMONS))[manager], "SIGKILL");
  await page.getByText("Connected to").filter({ hasNotText: manager }).waitFor();
  assert.match((await banners.jsonValue()).join(), /Reconnecting/);

  shoal("service scale survivor=2");
  await page.getByText("2 of 2 running").waitFor();
  await logLines("2@").waitFor();
  assert.equal(await logLines("1@").count(), 1);
  await visit("overview");
  await card("Needs attention").getByText(`Node ${manager}`, { exact: true }).first().waitFor();
});

/**
 * Opens a link in a new browser profile.
 * @param {string} link
 */
async function open(link) {
  const tab = await browser.newPage();
  tab.setDefaultTimeout(TIMEOUT_MS);
  tab.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  tab.on("pageerror", (error) => errors.push(String(error.stack)));
  await tab.goto(link);
  return tab;
}

/**
 * Creates a user of the stack, and logs in.
 * @param {string} user
 * @param {string} role
 */
async function openAs(user, role) {
  shoal(`user create ${user} --role ${role} --stack shop`);
  const file = `${process.env.HOME}/${user}.toml`;
  fs.writeFileSync(file, shoal(`cluster client-cert --name ${user}`));
  importContext(user, file);
  const tab = await open(await startTunnel(user));
  await card("Nodes", tab).waitFor();
  return tab;
}

/**
 * Goes to a page by way of an empty one, so that nothing of the previous page can match.
 * @param {string} path
 */
async function visit(path, tab = page) {
  await tab.evaluate(() => location.assign("#/nowhere"));
  await tab.getByText("No page “nowhere”").waitFor();
  await tab.evaluate((hash) => location.assign(hash), `#/${path}`);
}

/**
 * Checks that the page fits a phone, and saves it at both widths.
 * @param {string} name
 */
async function screenshots(name) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 720 });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= innerWidth);
    await page.screenshot({ path: `${process.env.HOME}/screenshots/${name}-${width}.png`, fullPage: true });
  }
}

/**
 * Checks an action's command line, and confirms it.
 * @param {string} name
 * @param {string} command
 * @param {Record<string, string>} values The text for the dialog's fields.
 */
async function act(name, command, tab = page, values = {}) {
  await button(name, tab).first().click();
  const dialog = tab.getByRole("dialog");
  for (const [label, value] of Object.entries(values)) await dialog.getByLabel(label).fill(value);
  assert.equal(await dialog.locator("code").innerText(), `shoal ${command}`);
  await dialog.getByRole("button", { name }).click();
  await tab.waitForFunction(() => !document.querySelector("dialog:not(:has([role=alert]))"));
  assert.deepEqual(await dialog.allInnerTexts(), []);
}

/**
 * Appends a command's output to the log of a replica.
 * @param {number} slot
 * @param {string} command
 */
const writeLog = (slot, command) => shoal(`exec shop_web.${slot} sh -c`, `${command} >/proc/1/fd/1`);

/** @param {string} name */
const card = (name, tab = page) => tab.getByRole("region", { name, exact: true });

/** @param {string} name */
const button = (name, tab = page) => tab.getByRole("button", { name, exact: true });

/** @param {string} hasText */
const row = (hasText, tab = page) => tab.locator("tbody tr", { hasText });

/** @param {string} hasText */
const logLines = (hasText) => page.locator(".log .line", { hasText });
