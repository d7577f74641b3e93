// The first page: problems, totals, the map of nodes, and stacks.

import { h } from "preact";
import { useState } from "preact/hooks";
import { cluster } from "../api/cluster.js";
import { useNodes, useProblems, useUsage } from "../api/queries.js";
import { verdictOf } from "../api/verdicts.js";
import { bytes, capitalize, cpu, plural } from "../format.js";
import { status } from "../model/status.js";
import { href, serviceHref } from "../router.js";
import { badge, card, link, pageHeader, prose } from "../ui/elements.js";
import { html } from "../ui/html.js";
import { icon } from "../ui/icons.js";
import { nodeMap } from "../ui/node-map.js";
import { stackTable, totalUsage } from "./stacks.js";

/** @typedef {import("../model/status.js").Status & {name: string, link?: string, detail?: string}} Problem */

const PROBLEMS_PER_PAGE = 6;

export function Overview() {
  const [nodes, usage] = [useNodes(), useUsage()];
  const { data, error } = useProblems();
  const problems = error
    ? [{ ...status("bad", "Unavailable"), name: "Cluster", detail: error.message }]
    : data && [...(data.problems ?? []).map(describe), ...inProgress()];
  return [
    pageHeader("Overview"),
    problems && h(Problems, { problems }),
    totals(usage),
    nodeMap(nodes.data, usage),
    stackTable("Stacks", usage, 10),
  ];
}

/** @param {{problems: Problem[]}} props */
function Problems({ problems }) {
  const [offset, setOffset] = useState(0);
  if (problems.length === 0)
    return html`<div class="notice good">${icon("check")}<p>Nothing needs attention.</p></div>`;
  const start = offset < problems.length ? offset : 0;
  const end = Math.min(start + PROBLEMS_PER_PAGE, problems.length);
  const items = problems.slice(start, end).map(
    (problem, index) => html`
      <li key=${index}>
        ${badge(problem)}
        <strong>${problem.link ? link(problem.link, problem.name) : problem.name}</strong>
        <p class="muted">${prose(problem.detail)}</p>
      </li>`,
  );
  const pager = html`
    <span class="muted">${start + 1}–${end} of ${problems.length}</span>
    <button disabled=${start === 0} onClick=${() => setOffset(start - PROBLEMS_PER_PAGE)}>Previous</button>
    <button disabled=${end === problems.length} onClick=${() => setOffset(end)}>Next</button>`;
  const title = problems[0].tone === "busy" ? "In progress" : "Needs attention";
  return card(title, html`<ul class="problems">${items}</ul>`, problems.length > PROBLEMS_PER_PAGE && pager);
}

/** @param {api.ClusterProblem} problem @returns {Problem} */
function describe({ object = "", name = "", kind = "", cause, nextStep }) {
  /** @type {Record<string, string>} */
  const links = {
    service: href("services", name),
    stack: href("stacks", name),
    volume: href("volumes", name),
    node: href("nodes"),
    route: href("routes"),
  };
  const title = object === "service" ? name : `${capitalize(object)} ${name}`.trim();
  return { ...status("bad", kind), name: title, link: links[object], detail: `${cause} · ${nextStep}` };
}

/** @returns {Problem[]} */
function inProgress() {
  return cluster.listedServices().flatMap((service) => {
    const health = verdictOf(service);
    const detail = `${health.running} of ${health.desired} running`;
    return health.tone === "busy" ? [{ ...health, name: service.spec.name, link: serviceHref(service), detail }] : [];
  });
}

/** @param {api.GetUsageResponse | undefined} usage */
function totals(usage) {
  const nodes = [...cluster.nodes.values()];
  const ready = nodes.filter((node) => node.status.state === "NODE_STATE_READY");
  const verdicts = [...cluster.services.values()].map(verdictOf);
  const [running, desired] = [
    verdicts.map((verdict) => verdict.running),
    verdicts.map((verdict) => verdict.desired),
  ].map((counts) => counts.reduce((sum, count) => sum + count, 0));
  const used = usage && totalUsage(Object.values(usage.nodes ?? {}));
  /** @param {keyof api.Resources} key */
  const capacity = (key) => ready.reduce((sum, node) => sum + Number(node.description?.resources?.[key] ?? 0), 0);
  const [cpus, memory] = [capacity("cpuNanos") / 1e9, capacity("memoryBytes")];
  /** @param {string} name @param {string} section @param {string | number} value @param {string} note */
  const tile = (name, section, value, note) => html`
    <a class="card" href=${href(section)} data-total=${name}>
      <span>${name}</span><strong>${value.toLocaleString("en")}</strong><span>${note}</span>
    </a>`;
  return html`
    <div class="totals">
      ${tile("Nodes", "nodes", nodes.length, `${ready.length} ready`)}
      ${tile("Services", "services", cluster.listedServices().length, plural(cluster.stacks.size, "stack"))}
      ${tile("Tasks", "services", desired, `${running.toLocaleString("en")} running`)}
      ${tile("CPU", "nodes", used ? cpu(used.cpus) : "–", cpus ? `of ${cpu(cpus)} (${plural(cpus, "CPU")})` : "of one CPU")}
      ${tile("Memory", "nodes", used ? bytes(used.memoryBytes) : "–", memory ? `of ${bytes(memory)}` : "in use")}
    </div>`;
}
