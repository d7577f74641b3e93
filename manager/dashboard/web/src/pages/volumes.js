// The list of volumes, and one volume with the backups of its replicas.

import { h } from "preact";
import { useQuery, useVolumes } from "../api/queries.js";
import { toHealth } from "../api/verdicts.js";
import { bytes, dateTime, duration, enumLabel, millis } from "../format.js";
import { status } from "../model/status.js";
import { backupActions, volumeActions } from "../model/volume-actions.js";
import { href } from "../router.js";
import { actionButtons } from "../ui/action-dialog.js";
import { ageColumn, statusColumn } from "../ui/columns.js";
import { select } from "../ui/controls.js";
import {
  age,
  badge,
  card,
  emptyState,
  facts,
  link,
  mono,
  nodeLink,
  notFound,
  notice,
  pageHeader,
  whenLoaded,
} from "../ui/elements.js";
import { table } from "../ui/table.js";
import { cronText } from "./jobs.js";

export function Volumes() {
  const [{ data, error }, sizeOf] = [useVolumes(), useSizes()];
  const volumes = table({
    title: "All volumes",
    rows: data && (data.volumes ?? []),
    error,
    id: volumeKey,
    sortBy: "Volume",
    filter: true,
    empty: ["No volumes", "A volume appears when a task first mounts it."],
    columns: [
      {
        title: "Volume",
        value: ({ name }) => name,
        cell: ({ name, node = "" }) => link(href("volumes", name, node), name),
      },
      statusColumn(volumeStatus),
      { title: "Node", value: (volume) => volume.hostname },
      {
        title: "Size",
        kind: "number",
        value: (volume) => Number(sizeOf(volume) ?? 0),
        cell: (volume) => sizeOf(volume) && bytes(sizeOf(volume)),
      },
      { title: "Used by", kind: "text", minor: true, value: (volume) => volume.users?.join(" "), cell: users },
      { title: "Mirror", kind: "text", minor: true, value: (volume) => volume.mirror?.status },
      statusColumn((volume) => toHealth(volume.backupVerdict), "Backup"),
      ageColumn("Last backup", (volume) => volume.backup?.last?.time),
    ],
  });
  return [pageHeader("Volumes", { summary: "The data on the nodes, and its backups." }), volumes];
}

/** @param {import("../pages.js").PageProps} props */
export function Volume({ name, tab: node }) {
  const [query, sizeOf] = [useVolumes(), useSizes()];
  return whenLoaded(query, ({ volumes = [] }) => {
    const replicas = volumes.filter((volume) => volume.name === name);
    const volume = replicas.find((replica) => replica.node === node) ?? replicas.at(0);
    if (!volume) return notFound("volume", name);
    const { policy, backup, mirror } = volume;
    const options = replicas.map((replica) => [replica.node ?? "", `On ${replica.hostname}`]);
    const chooser =
      replicas.length > 1 &&
      select("Node", options, volume.node ?? "", (id) => location.assign(href("volumes", name, id)));
    const details = facts({
      Node: nodeLink(volume.node),
      Size: sizeOf(volume) && bytes(sizeOf(volume)),
      "Used by": users(volume),
      Mirror: mirror && `${mirror.status}; ${mirror.usedPercent ?? 0}% of ${bytes(mirror.size)} used`,
      Standby: mirror?.standby,
      Backup: badge(toHealth(volume.backupVerdict)),
      Store: policy?.store ?? backup?.store,
      Schedule: policy?.everyNs ? `Every ${duration(millis(policy.everyNs))}` : mono(cronText(policy?.cron)),
      Retention: Object.entries(policy?.keep ?? {})
        .map(([period, count]) => `${count} ${period}`)
        .join(", "),
    });
    return [
      pageHeader(name, {
        parent: "volumes",
        status: volumeStatus(volume),
        actions: [chooser, actionButtons(volumeActions(volume))],
      }),
      [backup?.error, backup?.checkError, backup?.retentionError].map((text) => text && notice("bad", text)),
      card("Details", details),
      backup?.last
        ? h(Backups, { volume })
        : card("Backups", emptyState("No backups", "Add `x-shoal.backup` to the compose file.")),
    ];
  });
}

/** @param {{volume: api.VolumeSummary}} props */
function Backups({ volume }) {
  const { name, replica, backup, operation } = volume;
  const { data, error } = useQuery(
    "Backups/ListBackups",
    { volume: name, replica },
    { version: `${backup?.last?.id} ${operation}` },
  );
  return table({
    title: "Backups",
    rows: data && (data.backups ?? []).toReversed(),
    error,
    id: (row) => row.id,
    empty: ["No backups"],
    columns: [
      { title: "Time", value: (row) => dateTime(row.time) },
      { title: "Age", cell: (row) => age(row.time) },
      { title: "ID", cell: (row) => mono(row.id?.slice(0, 8)) },
      { title: "Node", value: (row) => row.host },
      { title: "Size", kind: "number", cell: (row) => bytes(row.size) },
      { title: "Added", kind: "number", cell: (row) => bytes(row.added) },
      { title: "", kind: "buttons", cell: (row) => actionButtons(backupActions(volume, row)) },
    ],
  });
}

/** Measuring makes the nodes read their disks, so it is a separate call that is not repeated. */
function useSizes() {
  const { data } = useQuery("Volumes/ListVolumes", { sizes: true });
  const sizes = new Map(data?.volumes?.map((volume) => [volumeKey(volume), volume.size]));
  return (/** @type {api.VolumeSummary} */ volume) => sizes.get(volumeKey(volume));
}

/** @param {api.VolumeSummary} volume */
const volumeKey = ({ node, name }) => `${node} ${name}`;

/** @param {api.VolumeSummary} volume */
const users = (volume) => volume.users?.map((name, index) => [index > 0 && ", ", link(href("services", name), name)]);

/** @param {api.VolumeSummary} volume */
function volumeStatus({ state, operation }) {
  if (operation) return status("busy", `${enumLabel(operation)} in progress`);
  if (state === "VOLUME_STATE_MISSING") return status("bad", "Missing");
  if (state === "VOLUME_STATE_UNREACHABLE") return status("bad", "Unreachable");
  return status(state === "VOLUME_STATE_AVAILABLE" ? "good" : "idle", enumLabel(state));
}
