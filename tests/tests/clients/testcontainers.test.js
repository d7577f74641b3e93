// Scenarios with Testcontainers for Node.js. Its reaper, Ryuk, is a public image and is therefore disabled.
"use strict";

const assert = require("node:assert/strict");
const path = require("node:path");
const { text } = require("node:stream/consumers");
const { test } = require("node:test");
const { DockerComposeEnvironment, GenericContainer, Network, Wait } = require("testcontainers");
const { IMAGE, directoryWith, idleAfter } = require("./support.js");

assert.ok(process.env.DOCKER_HOST, "DOCKER_HOST must name the test host's socket");

const WEB = idleAfter("echo hello >/tmp/index.html; httpd -p 80 -h /tmp; echo ready");

/** Returns a container that serves `hello` on port 80. */
function web() {
  return new GenericContainer(IMAGE).withCommand(WEB).withExposedPorts(80);
}

/** Returns the page at a container's published port.
 * @param {import("testcontainers").StartedTestContainer} container */
async function page(container) {
  const url = `http://${container.getHost()}:${container.getMappedPort(80)}/`;
  return (await fetch(url)).text();
}

const STRATEGIES = {
  "listening ports": Wait.forListeningPorts(),
  "a log message": Wait.forLogMessage("ready"),
  "an HTTP response": Wait.forHttp("/", 80),
  "a command": Wait.forSuccessfulCommand("wget -qO- 127.0.0.1"),
};

for (const [name, strategy] of Object.entries(STRATEGIES)) {
  test(`waits for ${name}`, async () => {
    await using container = await web().withWaitStrategy(strategy).start();
    assert.equal(await page(container), "hello\n");
  });
}

test("waits for a health check, also after a restart", async () => {
  await using container = await web()
    .withHealthCheck({ test: ["CMD-SHELL", "wget -qO- 127.0.0.1"], interval: 200, retries: 50 })
    .withWaitStrategy(Wait.forHealthCheck())
    .start();
  await container.restart();
  assert.equal(await page(container), "hello\n");
});

test("waits for a one-shot container and reads its log", async () => {
  await using container = await new GenericContainer(IMAGE)
    .withCommand(["echo", "done"])
    .withWaitStrategy(Wait.forOneShotStartup())
    .start();
  assert.equal(await text(await container.logs()), "done\n");
});

test("exec reports both streams and the exit code", async () => {
  await using container = await web().withEnvironment({ A: "container" }).start();
  const command = ["sh", "-c", "echo $A $B $PWD; whoami >&2; exit 5"];
  const result = await container.exec(command, { env: { B: "exec" }, user: "user", workingDir: "/tmp" });
  assert.deepEqual([result.stdout, result.stderr, result.exitCode], ["container exec /tmp\n", "user\n", 5]);
});

test("copies and mounts files", async () => {
  const directory = directoryWith({ file: "host " });
  await using container = await web()
    .withCopyFilesToContainer([{ source: path.join(directory, "file"), target: "/new/dir/file" }])
    .withBindMounts([{ source: directory, target: "/bound", mode: "ro" }])
    .withTmpFs({ "/scratch": "rw,exec,size=1m" })
    .start();
  await container.copyContentToContainer([{ content: "late", target: "/late" }]);
  const read = await container.exec(["cat", "/new/dir/file", "/bound/file", "/late"]);
  assert.equal(read.output, "host host late");
  assert.equal((await container.exec("cp /bin/busybox /bound/")).exitCode, 1);
  assert.equal((await container.exec(["sh", "-c", "cd /scratch; echo : >a; chmod +x a; ./a"])).exitCode, 0);
  assert.match(await text(await container.copyArchiveFromContainer("/late")), /^late\0.*late\0/s);
});

test("containers reach each other by alias and by address", async () => {
  await using network = await new Network().start();
  await using server = await web().withNetwork(network).withNetworkAliases("server").start();
  await using client = await web().withNetwork(network).start();
  for (const host of ["server", server.getIpAddress(network.getName())]) {
    assert.equal((await client.exec(["wget", "-qO-", host])).output, "hello\n");
  }
});

test("builds an image with either builder, and commits a container", async () => {
  const context = directoryWith({ Dockerfile: `FROM ${IMAGE}\nARG WORD\nRUN echo $WORD >/word\n` });
  const builder = () => GenericContainer.fromDockerfile(context);
  for (const [WORD, chosen] of Object.entries({ classic: builder(), buildkit: builder().withBuildkit() })) {
    const image = await chosen.withBuildArgs({ WORD }).build();
    await using built = await image.withCommand(idleAfter("true")).start();
    await built.exec(["sh", "-c", "echo changed >>/word"]);
    const id = await built.commit({ repo: "snapshot", tag: WORD, changes: ["ENV A=b"] });
    await using copy = await new GenericContainer(id).start();
    assert.equal((await copy.exec(["sh", "-c", "cat /word; echo $A"])).output, `${WORD}\nchanged\nb\n`);
  }
});

test("reuses a stopped container", async () => {
  const first = await web().withReuse().start();
  await first.stop({ remove: false });
  await using second = await web().withReuse().start();
  assert.equal(second.getId(), first.getId());
  assert.equal(await page(second), "hello\n");
});

test("starts a Compose project", async () => {
  const services = { web: { image: IMAGE, command: WEB, ports: ["80"] } };
  const directory = directoryWith({ "compose.yaml": JSON.stringify({ services }) });
  await using project = await new DockerComposeEnvironment(directory, "compose.yaml").up();
  assert.equal(await page(project.getContainer("web-1")), "hello\n");
});
