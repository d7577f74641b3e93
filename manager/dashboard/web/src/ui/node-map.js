// The map of nodes with their tasks.

import { cluster } from "../api/cluster.js";
import { verdictOf } from "../api/verdicts.js";
import { bytes, compareText, cpu, plural } from "../format.js";
import { isLive, nodeRole, taskName, TONES, urgency } from "../model/status.js";
import { href, serviceHref } from "../router.js";
import { badge, card, link, meter, nodeLink } from "./elements.js";
import { html } from "./html.js";

/** These limits keep a large cluster quick to render. Nodes and tasks with problems come first. */
const MAX_NODES = 12;
const MAX_SQUARES = 60;
/** If no node has more tasks than this, they are shown with their names. */
const MAX_NAMED = 16;

const LEGEND = { good: "Running", busy: "Starting", warn: "Blocked or restarting" };

/** Returns the tasks that should be running, by node ID. */
export function liveTasksByNode() {
  const tasks = [...cluster.services.values()].flatMap((service) => cluster.tasksOf(service).filter(isLive));
  return Map.groupBy(tasks, (task) => task.node);
}

/**
 * Shows the usage of a node's tasks against its capacity, which only administrators see.
 * @param {api.Node} node
 * @param {api.ResourceUsage} usage
 */
export function nodeMeters(node, { cpus = 0, memoryBytes } = {}) {
  const capacity = node.description?.resources;
  /** @param {number} share @param {string} text */
  const bar = (share, text) => (capacity?.cpuNanos ? meter(share, share > 0.9 ? "warn" : "busy", text) : text);
  return {
    cpu: bar((cpus * 1e9) / Number(capacity?.cpuNanos), cpu(cpus)),
    memory: bar(Number(memoryBytes) / Number(capacity?.memoryBytes), bytes(memoryBytes)),
  };
}

/** @param {api.ListNodesResponse | undefined} list @param {api.GetUsageResponse | undefined} usage */
export function nodeMap(list, usage) {
  const byNode = liveTasksByNode();
  const nodes = [...cluster.nodes.values()]
    .sort(
      (a, b) =>
        urgency(verdictOf(a)) - urgency(verdictOf(b)) || compareText(cluster.nodeName(a.id), cluster.nodeName(b.id)),
    )
    .slice(0, MAX_NODES);
  const hasNames = nodes.every(({ id }) => (byNode.get(id)?.length ?? 0) <= MAX_NAMED);
  const tiles = nodes.map((node) => {
    const tasks = byNode.get(node.id) ?? [];
    const used = usage?.nodes?.[node.id];
    const meters = used ? nodeMeters(node, used) : { cpu: "–", memory: "–" };
    return html`
      <article key=${node.id}>
        <header><h3>${nodeLink(node.id)}</h3>${badge(verdictOf(node))}</header>
        <p class="muted">${nodeRole(node, list)} · ${plural(tasks.length, "task")}</p>
        <dl><dt>CPU</dt><dd>${meters.cpu}</dd><dt>Memory</dt><dd>${meters.memory}</dd></dl>
        <div class="tasks">
          ${taskSquares(tasks, hasNames)}
          ${tasks.length > MAX_SQUARES && link(href("nodes", node.id), `+${tasks.length - MAX_SQUARES}`)}
        </div>
      </article>`;
  });
  return card("Nodes", html`<div class="node-map">${tiles}</div>`, [
    Object.entries(LEGEND).map(([tone, label]) => html`<span class="key ${tone}">${label}</span>`),
    cluster.nodes.size > MAX_NODES && link(href("nodes"), `All ${plural(cluster.nodes.size, "node")}`),
  ]);
}

/**
 * The squares are no tab stops: the node's page lists the same tasks.
 * @param {api.Task[]} tasks
 * @param {boolean} hasNames
 */
function taskSquares(tasks, hasNames) {
  const ordered = hasNames ? tasks.toSorted((a, b) => compareText(taskName(a), taskName(b))) : tasks;
  const byTone = Map.groupBy(ordered, (task) => verdictOf(task).tone);
  return TONES.flatMap((tone) => byTone.get(tone) ?? [])
    .slice(0, MAX_SQUARES)
    .map((task) => {
      const [{ tone, label }, name] = [verdictOf(task), taskName(task)];
      const service = cluster.services.get(task.service);
      return html`
        <a key=${task.id} class="task ${tone}" tabindex="-1" title="${name}: ${label}"
          href=${service && serviceHref(service)}>${hasNames && name}</a>`;
    });
}
