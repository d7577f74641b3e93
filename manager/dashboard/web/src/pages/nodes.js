// The list of nodes, and one node with its tasks.

import { h } from "preact";
import { cluster } from "../api/cluster.js";
import { useNodes, useProblems, useUsage } from "../api/queries.js";
import { verdictOf } from "../api/verdicts.js";
import { bytes, enumLabel, plural } from "../format.js";
import { nodeActions } from "../model/actions.js";
import { nodeRole } from "../model/status.js";
import { actionButtons } from "../ui/action-dialog.js";
import { statusColumn, usageColumns } from "../ui/columns.js";
import {
  card,
  errorNotice,
  facts,
  meter,
  mono,
  nodeLink,
  notFound,
  notice,
  pageHeader,
  pairs,
} from "../ui/elements.js";
import { liveTasksByNode, nodeMeters } from "../ui/node-map.js";
import { table } from "../ui/table.js";
import { TaskTable } from "../ui/task-table.js";

export function Nodes() {
  const [list, usage] = [useNodes(), useUsage({ totalsOnly: true, hosts: true })];
  const tasks = liveTasksByNode();
  const nodes = table({
    title: "All nodes",
    rows: [...cluster.nodes.values()],
    id: (node) => node.id,
    sortBy: "Node",
    filter: true,
    empty: ["No nodes"],
    columns: [
      { title: "Node", value: (node) => cluster.nodeName(node.id), cell: (node) => nodeLink(node.id) },
      statusColumn(verdictOf),
      { title: "Role", value: (node) => nodeRole(node, list.data) },
      { title: "Address", minor: true, value: (node) => node.description?.address },
      { title: "Version", minor: true, value: (node) => node.description?.engineVersion },
      { title: "Tasks", kind: "number", value: (node) => tasks.get(node.id)?.length ?? 0 },
      ...usageColumns(usage?.nodes),
      {
        title: "Load",
        kind: "number",
        value: (node) => usage?.hosts?.[node.id]?.load,
        cell: (node) => load(usage?.hosts?.[node.id]),
      },
      { title: "Disk", cell: (node) => disk(usage?.hosts?.[node.id]) },
      { title: "", kind: "buttons", cell: (node) => actionButtons(nodeActions(node)) },
    ],
  });
  return [pageHeader("Nodes", { summary: "The machines of the cluster." }), errorNotice(list.error), nodes];
}

/** @param {import("../pages.js").PageProps} props */
export function Node({ name: id }) {
  const [list, usage] = [useNodes(), useUsage({ totalsOnly: true, hosts: true })];
  const node = cluster.nodes.get(id);
  const problems = useProblems().data?.problems ?? [];
  if (!node) return notFound("node", id);
  const { address, os, arch, engineVersion, resources } = node.description ?? {};
  const meters = usage?.nodes?.[id] && nodeMeters(node, usage.nodes[id]);
  const tasks = [...cluster.services.values()].flatMap((service) => cluster.tasksOf(service));
  const details = facts({
    ID: mono(id),
    Address: address,
    Platform: os && `${os}/${arch}`,
    Version: engineVersion,
    Capacity:
      resources?.cpuNanos && `${plural(Number(resources.cpuNanos) / 1e9, "CPU")}, ${bytes(resources.memoryBytes)}`,
    Load: load(usage?.hosts?.[id]),
    Disk: disk(usage?.hosts?.[id]),
    "CPU of tasks": meters?.cpu,
    "Memory of tasks": meters?.memory,
    Message: node.status.message,
    Reports: reports(node).join("; "),
    Labels: pairs(node.spec.labels),
  });
  return [
    pageHeader(cluster.nodeName(id), {
      parent: "nodes",
      status: verdictOf(node),
      summary: nodeRole(node, list.data),
      actions: actionButtons(nodeActions(node)),
    }),
    problems
      .filter(({ object, name }) => object === "node" && name === cluster.nodeName(id))
      .map(({ cause, nextStep }) => notice("bad", `${cause} · ${nextStep}`)),
    card("Details", details),
    h(TaskTable, { tasks: tasks.filter((task) => task.node === id) }),
  ];
}

/**
 * Returns all that the node reports about its host. The manager decides which of it is a problem.
 * @param {api.Node} node
 */
function reports({ description: { problems = [], paths = [] } = {} }) {
  return [
    ...problems.map(({ what }) => what),
    ...paths.map(({ address, fault }) => `${enumLabel(fault?.replace("PATH_FAULT_", ""))} path to ${address}`),
  ];
}

/** @param {api.HostUsage} [host] */
const load = (host) => host && (host.load ?? 0).toFixed(2);

/** @param {api.HostUsage} host */
function disk({ diskUsed, diskFree = "0" } = {}) {
  const share = Number(diskUsed) / (Number(diskUsed) + Number(diskFree));
  return diskUsed && meter(share, share > 0.9 ? "bad" : "good", `${bytes(diskFree)} free`);
}
