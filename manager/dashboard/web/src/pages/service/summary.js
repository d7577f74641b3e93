// A service's rollout, the reasons why it waits, and its graphs, tasks, runs and routes.

import { h } from "preact";
import { cluster } from "../../api/cluster.js";
import { POLL_MS, useQuery, useWhy } from "../../api/queries.js";
import { verdictOf } from "../../api/verdicts.js";
import { capitalize, duration, enumLabel, millis, plural, relativeTime } from "../../format.js";
import { isPaused, isUpdating } from "../../model/health.js";
import { isCanary, isLive, isRunning, needsAttention, slotName, status } from "../../model/status.js";
import { badge, card, errorNotice, meter, prose } from "../../ui/elements.js";
import { Graphs } from "../../ui/graphs.js";
import { html } from "../../ui/html.js";
import { table } from "../../ui/table.js";
import { TaskTable } from "../../ui/task-table.js";
import { runTable } from "../jobs.js";
import { routesOf } from "../routes.js";

/** @import { TabProps } from "../service.js" */

/** @param {TabProps} props */
export function Summary({ service }) {
  return [
    service.update?.state !== "UPDATE_STATE_COMPLETED" && rollout(service),
    needsAttention(verdictOf(service)) && h(Reasons, { service }),
    service.spec.automation && h(Automation, { service }),
    service.spec.automation?.schedule && runTable(service),
    h(Graphs, { target: { service: service.id }, services: [service] }),
    h(TaskTable, { service, tasks: cluster.tasksOf(service) }),
    routesOf([service]),
  ];
}

/**
 * Shows the progress or the result of the latest update.
 * @param {api.Service} service
 */
export function rollout(service) {
  const { update, revision } = service;
  if (!update) return undefined;
  const { desired } = verdictOf(service);
  const updated = cluster
    .tasksOf(service)
    .filter((task) => isLive(task) && isRunning(task) && task.revision === revision);
  const canaries = updated.filter((task) => isCanary(task.slot)).length;
  const done = updated.length - canaries;
  const tone = isPaused(service) ? "bad" : isUpdating(service) ? "busy" : "good";
  const notes = [
    update.finishedAt ? `Finished ${relativeTime(update.finishedAt)}` : `Started ${relativeTime(update.startedAt)}`,
    canaries > 0 && `${plural(canaries, "canary task")} running`,
    update.message,
  ];
  const content = html`
    <div class="body rollout">
      ${meter(done / desired, tone, `${done} of ${desired} on revision ${revision}`)}
      <p class="muted">${prose(notes.filter(Boolean).join(" · "))}</p>
    </div>`;
  return card("Rollout", content, badge(status(tone, enumLabel(update.state))));
}

/** @param {TabProps} props */
function Reasons({ service }) {
  const { data, error } = useWhy(service);
  const rows = data?.reasons?.filter((reason) => reason.task);
  if (!rows?.length) return errorNotice(error);
  return table({
    title: "Waiting",
    rows,
    id: (reason) => reason.task,
    pageSize: 5,
    empty: ["Nothing waits"],
    columns: [
      { title: "Task", value: ({ slot = {} }) => `${service.spec.name}.${slotName(slot)}` },
      { title: "Reason", cell: ({ owner, code = "" }) => badge(status(owner === "user" ? "warn" : "busy", code)) },
      { title: "For", cell: (reason) => duration(millis(reason.ageNs)) },
      { title: "Who must act", value: (reason) => capitalize(reason.owner ?? "") },
      { title: "Detail", kind: "text", cell: (reason) => prose(reason.detail) },
    ],
  });
}

/** @param {TabProps} props */
function Automation({ service }) {
  const { data, error } = useQuery(
    "Automation/Explain",
    { reference: service.id },
    { version: service.meta.version, every: POLL_MS },
  );
  const lines = data?.lines?.map((line) => html`<p>${prose(capitalize(line))}</p>`);
  return lines ? card("Automation", html`<div class="body">${lines}</div>`) : errorNotice(error);
}
