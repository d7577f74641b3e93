// What has happened to a service or a stack in a range of time, with links to the logs of each moment.

import { useMemo, useState } from "preact/hooks";
import { POLL_MS, useQuery } from "../api/queries.js";
import { capitalize, dateTime, wallBefore } from "../format.js";
import { slotName, status } from "../model/status.js";
import { href } from "../router.js";
import { statusColumn } from "../ui/columns.js";
import { checkbox, select } from "../ui/controls.js";
import { link, mono, notice, prose } from "../ui/elements.js";
import { table } from "../ui/table.js";

/** Seconds with their labels. Nodes keep a week by default. */
export const RANGES = [
  ["3600", "Last hour"],
  ["21600", "Last 6 hours"],
  ["86400", "Last 24 hours"],
  ["604800", "Last 7 days"],
];

/** @type {Record<string, string>} */
const LABELS = { oom: "Out of memory", health: "Health check", requests: "Failed requests" };

/** @param {{target: api.GetTimelineRequest}} props */
export function Timeline({ target }) {
  const [range, setRange] = useState("86400");
  const [isBrief, setBrief] = useState(false);
  const since = useMemo(() => wallBefore(Number(range)), [range]);
  const { data, error } = useQuery("History/GetTimeline", { ...target, since }, { every: POLL_MS });
  const entries = data && (data.entries ?? []).toReversed();
  const list = table({
    title: "Timeline",
    rows: entries?.filter((entry) => !isBrief || entry.isFailure || entry.user),
    error,
    id: (entry) => `${entry.wall} ${entry.kind} ${entry.service} ${entry.task} ${entry.node}`,
    filter: true,
    tools: [checkbox("Only failures and changes", isBrief, setBrief), select("Time range", RANGES, range, setRange)],
    empty: ["Nothing has happened in this time"],
    columns: [
      { title: "Time", value: (entry) => dateTime(entry.wall) },
      statusColumn(entryStatus, "Event"),
      { title: "Where", value: place },
      { title: "Detail", kind: "text", value: (entry) => entry.detail, cell: (entry) => prose(entry.detail) },
      { title: "By", value: (entry) => entry.user, cell: ({ user, commit }) => user && [user, " ", mono(commit)] },
      {
        title: "",
        cell: ({ service, wall }) => service && link(href("services", service, "logs", `@${wall}`), "Show logs"),
      },
    ],
  });
  return [data?.warnings?.map((text) => notice("warn", capitalize(text))), list];
}

/** @param {api.TimelineEntry} entry */
function entryStatus({ kind = "", isFailure, user }) {
  const label = LABELS[kind] ?? capitalize(kind.replaceAll("_", " "));
  return status(isFailure ? "bad" : user ? "busy" : "idle", label);
}

/** @param {api.TimelineEntry} entry */
function place({ service, slot, node }) {
  const task = service && slot?.replica ? `${service}.${slotName(slot)}` : service;
  return [task, node].filter(Boolean).join(" on ");
}
