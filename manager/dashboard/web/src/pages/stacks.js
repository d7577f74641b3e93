// The list of stacks.

import { cluster } from "../api/cluster.js";
import { useUsage } from "../api/queries.js";
import { verdictOf } from "../api/verdicts.js";
import { ageColumn, statusColumn, usageColumns } from "../ui/columns.js";
import { pageHeader, replicas, stackLink } from "../ui/elements.js";
import { table } from "../ui/table.js";

export function Stacks() {
  return [
    pageHeader("Stacks", { summary: "Applications deployed from compose files." }),
    stackTable("All stacks", useUsage()),
  ];
}

/** @param {string} title @param {api.GetUsageResponse | undefined} usage @param {number} [pageSize] */
export function stackTable(title, usage, pageSize) {
  const byStack = Map.groupBy(cluster.services.values(), (service) => service.stack);
  const rows = [...cluster.stacks.values()].map((stack) => {
    const services = byStack.get(stack.id) ?? [];
    const used = totalUsage(services.map(({ id }) => usage?.services?.[id] ?? {}));
    return { ...stack, services, used, health: verdictOf(stack) };
  });
  return table({
    title,
    rows,
    pageSize,
    id: (stack) => stack.id,
    sortBy: "Stack",
    filter: true,
    empty: ["No stacks", "Deploy one with `shoal stack deploy -c compose.yaml NAME`."],
    columns: [
      { title: "Stack", value: (stack) => stack.spec.name, cell: (stack) => stackLink(stack.id) },
      statusColumn((stack) => stack.health),
      { title: "Tasks", value: (stack) => stack.health.running, cell: (stack) => replicas(stack.health) },
      { title: "Services", kind: "number", value: (stack) => stack.services.length },
      ...usageColumns(usage && Object.fromEntries(rows.map(({ id, used }) => [id, used]))),
      ageColumn("Deployed", (stack) => stack.deployedAt ?? stack.meta.updatedAt),
    ],
  });
}

/** @param {api.ResourceUsage[]} parts @returns {api.ResourceUsage} */
export function totalUsage(parts) {
  return {
    cpus: parts.reduce((sum, { cpus = 0 }) => sum + cpus, 0),
    memoryBytes: String(parts.reduce((sum, { memoryBytes = 0 }) => sum + Number(memoryBytes), 0)),
  };
}
