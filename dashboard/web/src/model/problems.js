// Collects everything that needs attention, for the overview.

import { cluster } from "../api/cluster.js";
import { compareText, enumLabel, relativeTime } from "../format.js";
import { href, serviceHref } from "../router.js";
import { serviceHealth } from "./health.js";
import { backupStatus, nodeStatus, status, urgency } from "./status.js";

/** @import { Status } from "./status.js" */
/** @import { Query } from "../api/queries.js" */
/**
 * A manager explains the problem of a `service` on request.
 * @typedef {Status & {name: string, link?: string, detail?: string, service?: api.Service}} Problem
 */

/**
 * Returns the problems and the changes in progress, most urgent first.
 * @param {Query<api.ListNodesResponse>} nodes
 * @param {Query<api.ListVolumesResponse>} volumes
 * @param {Query<api.ListRoutesResponse>} routes
 * @returns {Problem[]}
 */
export function findProblems(nodes, volumes, routes) {
  const services = cluster
    .listedServices()
    .map((service) => ({ ...serviceHealth(service), name: service.spec.name, link: serviceHref(service), service }));
  return [
    ...clusterProblems(nodes.error ?? volumes.error ?? routes.error),
    ...nodeProblems(nodes.data?.nodes ?? []),
    ...services.filter(needsAttention).sort((a, b) => compareText(a.name, b.name)),
    ...(volumes.data?.volumes ?? []).map(({ name, backup }) => backupProblem(name, backup, href("volumes", name))),
    ...routeProblems(routes.data ?? {}),
  ]
    .filter(needsAttention)
    .sort((a, b) => urgency(a) - urgency(b));
}

/** @param {Status} item */
export const needsAttention = ({ tone }) => tone !== "good" && tone !== "idle";

/** @param {api.ErrorDetails | undefined} error @returns {Generator<Problem>} */
function* clusterProblems(error) {
  const name = "Cluster";
  if (error) yield { ...status("bad", "Unavailable"), name, detail: error.message };
  if (cluster.info?.status.hold) {
    yield {
      ...status("warn", "On hold"),
      name,
      detail: "No task starts or stops until you run `shoal cluster resume`.",
    };
  }
  yield backupProblem(name, cluster.info?.status.backup);
}

/** @param {api.NodeSummary[]} summaries @returns {Generator<Problem>} */
function* nodeProblems(summaries) {
  const unreachable = summaries.filter((item) => item.reachability === "MANAGER_REACHABILITY_UNREACHABLE");
  for (const node of cluster.nodes.values()) {
    const subject = { name: `Node ${cluster.nodeName(node.id)}`, link: href("nodes", node.id) };
    if (node.status.state !== "NODE_STATE_READY") {
      yield { ...nodeStatus(node), ...subject, detail: node.status.message };
      continue;
    }
    if (unreachable.some((item) => item.node.id === node.id)) {
      yield { ...status("warn", "Unreachable"), ...subject, detail: "The leader cannot reach this manager." };
    }
    for (const detail of networkProblems(node)) yield { ...status("warn", "Network"), ...subject, detail };
  }
}

/** @param {api.Node} node */
export function networkProblems({ description: { problems = [], paths = [] } = {} }) {
  return [
    ...problems.map(({ what, remedy }) => (remedy ? `${what}: ${remedy}` : `${what}`)),
    ...paths.map(({ address, fault }) => `${enumLabel(fault?.replace("PATH_FAULT_", ""))} path to ${address}`),
  ];
}

/**
 * @param {string} name
 * @param {api.BackupStatus | undefined} backup
 * @param {string} [link]
 * @returns {Problem}
 */
function backupProblem(name, backup, link) {
  const age = backup?.last && `The last backup was made ${relativeTime(backup.last.time)}.`;
  const detail = backup?.checkError ?? backup?.error ?? backup?.retentionError ?? age;
  return { ...backupStatus(backup), name, link, detail };
}

/** @param {api.ListRoutesResponse} response @returns {Generator<Problem>} */
function* routeProblems({ routes = [], problems = [], dashboard }) {
  const link = href("routes");
  const all = dashboard ? [dashboard, ...routes] : routes;
  for (const detail of problems) yield { ...status("warn", "Proxy"), name: "Routes", link, detail };
  for (const [name, detail] of new Map(all.map(({ route, certificate }) => [route.host ?? "", certificate?.error]))) {
    if (detail) yield { ...status("warn", "Certificate"), name, link, detail };
  }
}
