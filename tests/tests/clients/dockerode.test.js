// Scenarios with dockerode. It repeats a call's options in both the query and the body, and attaches without
// a connection upgrade unless it is asked to hijack.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const readline = require("node:readline");
const { PassThrough } = require("node:stream");
const { buffer, text } = require("node:stream/consumers");
const { test } = require("node:test");
const Docker = require("dockerode");
const { IMAGE, directoryWith, idleAfter } = require("./support.js");

assert.ok(process.env.DOCKER_HOST, "DOCKER_HOST must name the test host's socket");
const docker = new Docker();

/** Reads a multiplexed stream to its end.
 * @param {NodeJS.ReadableStream} stream */
async function demultiplex(stream) {
  const [stdout, stderr] = [new PassThrough(), new PassThrough()];
  docker.modem.demuxStream(stream, stdout, stderr);
  await once(stream, "end");
  return { stdout: await text(stdout.end()), stderr: await text(stderr.end()) };
}

/** Reads the progress of a build, pull or load to its end, and fails on an error message.
 * @param {NodeJS.ReadableStream} stream */
async function expectSuccess(stream) {
  for await (const line of readline.createInterface(stream)) {
    assert.equal(JSON.parse(line).error, undefined);
  }
}

/** Runs a container to its end and returns its terminal output.
 * @param {string} image
 * @param {string[]} command */
async function outputOf(image, command) {
  const output = new PassThrough();
  const [result, container] = await docker.run(image, command, output);
  await container.remove();
  assert.equal(result.StatusCode, 0);
  return text(output);
}

test("run attaches before the start and reports the exit code", async () => {
  const [stdout, stderr] = [new PassThrough(), new PassThrough()];
  const command = ["sh", "-c", "echo out; echo err >&2; exit 3"];
  const [result, container] = await docker.run(IMAGE, command, [stdout, stderr], { Tty: false });
  assert.deepEqual([result.StatusCode, await text(stdout), await text(stderr)], [3, "out\n", "err\n"]);
  await container.remove();
  assert.equal(await outputOf(IMAGE, ["echo", "terminal"]), "terminal\r\n");
});

test("a hijacked attach carries standard input, without the request's body", async () => {
  const options = { Image: IMAGE, Cmd: ["head", "-n1"], OpenStdin: true, AttachStdin: true };
  const container = await docker.createContainer(options);
  const stream = await container.attach({ stream: true, stdin: true, stdout: true, hijack: true });
  const output = demultiplex(stream);
  await container.start();
  stream.write("first line\n");
  assert.equal((await output).stdout, "first line\n");
  assert.equal((await container.wait()).StatusCode, 0);
  await container.remove();
});

test("exec works with and without hijacking", async () => {
  const container = await docker.createContainer({ Image: IMAGE, Cmd: idleAfter("true") });
  await container.start();
  const streams = { AttachStdout: true, AttachStderr: true };
  const plain = await container.exec({ ...streams, Cmd: ["sh", "-c", "echo $A >&2; exit 4"], Env: ["A=b"] });
  assert.deepEqual(await demultiplex(await plain.start({})), { stdout: "", stderr: "b\n" });
  assert.equal((await plain.inspect()).ExitCode, 4);
  const piped = await container.exec({ ...streams, AttachStdin: true, Cmd: ["wc", "-c"] });
  const stream = await piped.start({ hijack: true, stdin: true });
  assert.equal((await demultiplex(stream.end("12345"))).stdout, "5\n");
  await container.remove({ force: true });
});

test("a container's lifecycle produces Docker's states and events", async () => {
  const filters = { type: /** @type {"container"[]} */ (["container"]), label: ["scenario=lifecycle"] };
  const events = await docker.getEvents({ filters });
  const options = { Image: IMAGE, Cmd: ["sleep", "1000"], Labels: { scenario: "lifecycle" } };
  const container = await docker.createContainer({ ...options, name: "first" });
  await assert.rejects(docker.createContainer({ ...options, name: "first" }), { statusCode: 409 });
  await container.start();
  await assert.rejects(container.start(), { statusCode: 304 });
  await container.pause();
  assert.equal((await container.inspect()).State.Status, "paused");
  await container.unpause();
  await container.update({ CpuShares: 512 });
  await container.rename({ name: "second" });
  await container.kill();
  assert.equal((await container.wait()).StatusCode, 137);
  const { Name, HostConfig, State } = await container.inspect();
  assert.deepEqual([Name, HostConfig.CpuShares, State.Status], ["/second", 512, "exited"]);
  await container.remove();
  await assert.rejects(container.inspect(), { statusCode: 404, message: /No such container/ });
  const actions = [];
  for await (const line of readline.createInterface(events)) {
    actions.push(JSON.parse(line).Action);
    if (actions.at(-1) === "destroy") break;
  }
  assert.equal(actions.join(" "), "create start pause unpause update rename kill die destroy");
});

test("files are copied before the start, and committed", async () => {
  const source = await docker.createContainer({ Image: IMAGE, Cmd: ["true"] });
  const target = await docker.createContainer({ Image: IMAGE, Cmd: ["true"] });
  await target.putArchive(await buffer(await source.getArchive({ path: "/etc/group" })), { path: "/home" });
  assert.ok((await target.changes()).some((/** @type {{Path: string}} */ c) => c.Path === "/home/group"));
  await target.commit({ repo: "committed", tag: "1", comment: "copied" });
  assert.equal((await docker.getImage("committed:1").inspect()).Comment, "copied");
  assert.equal(await outputOf("committed:1", ["head", "-n1", "/home/group"]), "root:x:0:\r\n");
  await Promise.all([source.remove(), target.remove()]);
});

for (const version of /** @type {const} */ (["1", "2"])) {
  test(`an image of builder version ${version} is saved and loaded`, async () => {
    const context = directoryWith({
      Dockerfile: `FROM ${IMAGE}\nARG WORD\nCOPY file /\nRUN echo $WORD >>/file\n`,
      file: `version ${version} `,
    });
    const name = `built:${version}`;
    const options = { t: name, version, buildargs: { WORD: "built" } };
    await expectSuccess(await docker.buildImage({ context, src: ["Dockerfile", "file"] }, options));
    const image = docker.getImage(name);
    const archive = await buffer(await image.get());
    await image.remove();
    await assert.rejects(image.inspect(), { statusCode: 404, message: /No such image/ });
    await expectSuccess(await docker.loadImage(new PassThrough().end(archive)));
    assert.equal(await outputOf(name, ["cat", "/file"]), `version ${version} built\r\n`);
  });
}

test("a container uses a volume and a network", async () => {
  await docker.createVolume({ Name: "data", Labels: { a: "b" } });
  const volume = docker.getVolume("data");
  const IPAM = { Driver: "default", Config: [{ Subnet: "172.29.0.0/24", Gateway: "172.29.0.9" }] };
  const network = await docker.createNetwork({ Name: "back", IPAM });
  const HostConfig = { Binds: ["data:/data"] };
  const container = await docker.createContainer({ Image: IMAGE, Cmd: idleAfter("true"), HostConfig });
  await container.start();
  await network.connect({ Container: container.id });
  assert.deepEqual(Object.keys((await network.inspect()).Containers ?? {}), [container.id]);
  assert.equal((await container.inspect()).NetworkSettings.Networks.back.Gateway, "172.29.0.9");
  await assert.rejects(volume.remove(), { statusCode: 409 });
  await network.disconnect({ Container: container.id });
  await network.remove();
  await container.remove({ force: true });
  await volume.remove();
  await assert.rejects(volume.inspect(), { statusCode: 404, message: /no such volume/i });
});

test("a swarm is created and left beside a running container", async () => {
  const container = await docker.createContainer({ Image: IMAGE, Cmd: idleAfter("true") });
  await container.start();
  await assert.rejects(docker.listServices(), { statusCode: 503 });
  await docker.swarmInit({ ListenAddr: "0.0.0.0:2377", AdvertiseAddr: "127.0.0.1" });
  const secret = await docker.createSecret({ Name: "key.pem", Data: btoa("secret") });
  const spec = { Name: "web", TaskTemplate: { ContainerSpec: { Image: IMAGE, Args: idleAfter("true") } } };
  await docker.createService(spec);
  const service = docker.getService("web");
  await service.update({ ...spec, Labels: { a: "b" }, version: (await service.inspect()).Version.Index });
  const { Spec, PreviousSpec } = await service.inspect();
  assert.deepEqual([Spec.Labels, PreviousSpec.Labels], [{ a: "b" }, {}]);
  await service.remove();
  await secret.remove();
  await docker.swarmLeave({ force: true });
  assert.equal((await container.inspect()).State.Status, "running");
  await container.remove({ force: true });
});
