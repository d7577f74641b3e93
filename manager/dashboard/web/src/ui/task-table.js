// The tasks of a service or of a node.

import { useState } from "preact/hooks";
import { cluster } from "../api/cluster.js";
import { useUsage } from "../api/queries.js";
import { canOperate } from "../api/session.js";
import { verdictOf } from "../api/verdicts.js";
import { enumLabel } from "../format.js";
import { isLive, isRunning, taskName } from "../model/status.js";
import { serviceHref } from "../router.js";
import { ageColumn, statusColumn, usageColumns } from "./columns.js";
import { checkbox } from "./controls.js";
import { link, nodeLink } from "./elements.js";
import { html } from "./html.js";
import { table } from "./table.js";

/** @param {{tasks: api.Task[], service?: api.Service}} props */
export function TaskTable({ tasks, service }) {
  const [choice, setChoice] = useState(/** @type {boolean | undefined} */ (undefined));
  // If nothing of a service runs, its finished tasks show why.
  const showsFinished = choice ?? (Boolean(service) && !tasks.some(isRunning));
  const usage = useUsage({ service: service?.id });
  return table({
    title: "Tasks",
    rows: tasks
      .filter((task) => showsFinished || isLive(task) || isRunning(task))
      .sort((a, b) => Number(b.sequence ?? 0) - Number(a.sequence ?? 0)),
    id: (task) => task.id,
    sortBy: "Task",
    filter: true,
    pageSize: 25,
    tools: checkbox("Show finished", showsFinished, setChoice),
    empty: ["No tasks"],
    columns: [
      {
        title: "Task",
        value: taskName,
        cell: (task) =>
          service ? html`<span title=${task.id}>${taskName(task)}</span>` : taskLink(task, taskName(task)),
      },
      statusColumn(verdictOf),
      { title: "Node", value: (task) => cluster.nodeName(task.node), cell: (task) => nodeLink(task.node) },
      { title: "Revision", minor: true, value: (task) => Number(task.revision) },
      ...usageColumns(usage?.tasks),
      ageColumn("Changed", (task) => task.status.wall),
      { title: "Detail", kind: "text", value: detail },
      {
        title: "",
        kind: "buttons",
        cell: (task) => [
          task.node && taskLink(task, "Logs", "logs", task.id),
          canOperate() && hasProcess(task) && taskLink(task, "Shell", "shell", task.id),
        ],
      },
    ],
  });
}

/**
 * Includes a task that has started but is not healthy yet.
 * @param {api.Task} task
 */
export const hasProcess = (task) => isRunning(task) || task.wait?.code === "WAIT_CODE_UNHEALTHY";

/** @param {api.Task} task @param {string} text @param {string[]} path */
function taskLink(task, text, ...path) {
  const service = cluster.services.get(task.service);
  return service && link(serviceHref(service, ...path), text);
}

/** @param {api.Task} task */
function detail({ status, wait }) {
  return status.error ?? (wait && [enumLabel(wait.code), wait.detail].filter(Boolean).join(": "));
}
