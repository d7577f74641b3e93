// Jobs and their runs.

import { cluster } from "../api/cluster.js";
import { verdictOf } from "../api/verdicts.js";
import { duration, enumLabel, millis } from "../format.js";
import { serviceActions } from "../model/actions.js";
import { isJob } from "../model/health.js";
import { status } from "../model/status.js";
import { serviceHref } from "../router.js";
import { actionButtons } from "../ui/action-dialog.js";
import { ageColumn, statusColumn } from "../ui/columns.js";
import { link, mono, pageHeader } from "../ui/elements.js";
import { table } from "../ui/table.js";

/** @type {Partial<Record<api.RunState, import("../model/status.js").Tone>>} */
const RUN_TONES = { RUN_STATE_RUNNING: "busy", RUN_STATE_COMPLETED: "good", RUN_STATE_FAILED: "bad" };

export function Jobs() {
  return [
    pageHeader("Jobs", { summary: "Services that run to completion, once or on a schedule." }),
    jobTable("All jobs", cluster.listedServices()),
  ];
}

/** @param {api.CronSchedule | undefined} cron */
export const cronText = (cron) => cron && `${cron.expression} (${cron.timezone ?? "UTC"})`;

/** @param {string} title @param {api.Service[]} services */
export function jobTable(title, services) {
  /** @param {api.Service} job */
  const lastRun = (job) => job.automation?.job?.runs?.at(-1);
  return table({
    title,
    rows: services.filter(isJob),
    id: (job) => job.id,
    sortBy: "Job",
    filter: true,
    empty: ["No jobs", "A job is a service with `deploy.mode: replicated-job`."],
    columns: [
      { title: "Job", value: (job) => job.spec.name, cell: (job) => link(serviceHref(job), job.spec.name) },
      statusColumn(verdictOf),
      { title: "Schedule", cell: (job) => mono(cronText(job.spec.automation?.schedule?.cron)) ?? "On request" },
      ageColumn("Last run", (job) => lastRun(job)?.startedAt),
      { title: "Result", value: (job) => enumLabel(lastRun(job)?.state) },
      { title: "", kind: "buttons", cell: (job) => actionButtons(serviceActions(job)) },
    ],
  });
}

/** @param {api.Service} job */
export function runTable(job) {
  return table({
    title: "Runs",
    rows: job.automation?.job?.runs?.toReversed() ?? [],
    id: (run) => run.number,
    pageSize: 5,
    empty: ["This job has not run yet"],
    columns: [
      { title: "Run", value: (run) => `#${run.number}` },
      statusColumn(runStatus),
      ageColumn("Started", (run) => run.startedAt),
      { title: "Duration", cell: (run) => duration((millis(run.finishedAt) || Date.now()) - millis(run.startedAt)) },
      { title: "Trigger", value: (run) => (run.due ? "Schedule" : "Request") },
      { title: "Detail", kind: "text", value: (run) => run.message },
    ],
  });
}

/** @param {api.JobRun} run */
const runStatus = ({ state }) => status((state && RUN_TONES[state]) ?? "idle", enumLabel(state));
