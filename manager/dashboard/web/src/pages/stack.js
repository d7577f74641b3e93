// One stack: its services, graphs, routes, jobs and deploys.

import { h } from "preact";
import { cluster } from "../api/cluster.js";
import { useQuery } from "../api/queries.js";
import { canOperate } from "../api/session.js";
import { verdictOf } from "../api/verdicts.js";
import { plural, relativeTime } from "../format.js";
import { rollBackStack } from "../model/actions.js";
import { isJob } from "../model/health.js";
import { status } from "../model/status.js";
import { href } from "../router.js";
import { actionButtons } from "../ui/action-dialog.js";
import { ageColumn } from "../ui/columns.js";
import { badge, notFound, pageHeader, tabs, tags } from "../ui/elements.js";
import { Graphs } from "../ui/graphs.js";
import { table } from "../ui/table.js";
import { jobTable } from "./jobs.js";
import { routesOf } from "./routes.js";
import { StackLogs } from "./service/logs.js";
import { ServiceTable } from "./services.js";
import { Timeline } from "./timeline.js";

/** @param {import("../pages.js").PageProps} props */
export function Stack({ name, tab = "summary", task }) {
  const stack = [...cluster.stacks.values()].find(({ spec }) => spec.name === name);
  if (!stack) return notFound("stack", name);
  const services = cluster.listedServices().filter((service) => service.stack === stack.id);
  const summary = `${plural(services.length, "service")} · revision ${stack.revision} · deployed ${relativeTime(stack.deployedAt ?? stack.meta.updatedAt)}`;
  /** @type {Record<string, import("preact").ComponentChildren>} */
  const others = {
    timeline: h(Timeline, { target: { stack: stack.id } }),
    logs: h(StackLogs, { name, services, place: task }),
    revisions: h(Revisions, { stack }),
  };
  return [
    pageHeader(name, { parent: "stacks", status: verdictOf(stack), summary }),
    tabs(href("stacks", name), ["summary", ...Object.keys(others)], tab),
    Object.hasOwn(others, tab)
      ? others[tab]
      : [
          h(Graphs, { target: { stack: stack.id }, services }),
          h(ServiceTable, { title: "Services", services }),
          routesOf(services),
          services.some(isJob) && jobTable("Jobs", services),
        ],
  ];
}

/** @param {{stack: api.Stack}} props */
function Revisions({ stack }) {
  const { data, error } = useQuery("Control/StackHistory", { reference: stack.id }, { version: stack.meta.version });
  return table({
    title: "Revisions",
    rows: data && (data.revisions ?? []).toReversed(),
    error,
    id: (revision) => revision.number,
    empty: ["No revisions"],
    columns: [
      { title: "Revision", value: ({ number }) => `#${number}` },
      {
        title: "Status",
        cell: ({ number, failed }) =>
          number === stack.revision ? badge(status("good", "Current")) : failed && badge(status("bad", "Failed")),
      },
      ageColumn("Deployed", (revision) => revision.deployedAt),
      { title: "Changes", kind: "text", cell: (revision) => tags(revision.changes) },
      {
        title: "",
        kind: "buttons",
        cell: ({ number }) =>
          canOperate() && number !== stack.revision && actionButtons([rollBackStack(stack, number)]),
      },
    ],
  });
}
