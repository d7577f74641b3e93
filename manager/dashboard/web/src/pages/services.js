// The list of services.

import { h } from "preact";
import { cluster } from "../api/cluster.js";
import { useUsage } from "../api/queries.js";
import { verdictOf } from "../api/verdicts.js";
import { imageName, modeName } from "../model/health.js";
import { serviceHref } from "../router.js";
import { statusColumn, usageColumns } from "../ui/columns.js";
import { link, mono, pageHeader, replicas } from "../ui/elements.js";
import { table } from "../ui/table.js";

export function Services() {
  return [
    pageHeader("Services", { summary: "Everything that runs in the cluster, inside and outside stacks." }),
    h(ServiceTable, { title: "All services", services: cluster.listedServices() }),
  ];
}

/** @param {{title: string, services: api.Service[]}} props */
export function ServiceTable({ title, services }) {
  const usage = useUsage();
  return table({
    title,
    rows: services,
    id: (service) => service.id,
    sortBy: "Service",
    filter: true,
    empty: ["No services", "Create one with `shoal stack deploy` or `shoal service create`."],
    columns: [
      {
        title: "Service",
        value: ({ spec }) => spec.name,
        cell: (service) => link(serviceHref(service), service.spec.name),
      },
      statusColumn(verdictOf),
      {
        title: "Tasks",
        value: (service) => verdictOf(service).running,
        cell: (service) => replicas(verdictOf(service)),
      },
      { title: "Mode", minor: true, value: modeName },
      {
        title: "Image",
        kind: "text",
        minor: true,
        value: ({ spec }) => spec.task?.container?.image,
        cell: ({ spec }) => mono(imageName(spec.task?.container?.image)),
      },
      ...usageColumns(usage?.services),
    ],
  });
}
