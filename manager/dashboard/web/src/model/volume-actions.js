// Backs up and restores a volume. An action succeeds only once its operation has completed.

import { call } from "../api/calls.js";
import { canOperate, isAdmin } from "../api/session.js";
import { dateTime } from "../format.js";

/** @import { Action } from "./actions.js" */

/** @param {api.VolumeSummary} volume @returns {Action[]} */
export function volumeActions({ name = "", node, hostname = "", state }) {
  if (!canOperate() || state !== "VOLUME_STATE_AVAILABLE") return [];
  return [
    {
      label: "Back up",
      subject: name,
      description: "Stores a backup now. By default, its containers pause for the last pass.",
      command: () => ["volume", "backup", "--node", hostname, name],
      run: () => call("Volumes/BackUpVolumes", { names: [name], node }).then(completion),
    },
  ];
}

/** @param {api.VolumeSummary} volume @param {api.Backup} backup @returns {Action[]} */
export function backupActions({ name = "", replica }, { id = "", time }) {
  if (!isAdmin()) return [];
  return [
    {
      label: "Restore",
      subject: name,
      description: `Stops its tasks, and replaces its files with those of ${dateTime(time)}. The present files are kept in another volume.`,
      style: "danger",
      command: () => ["volume", "restore", "--replica", String(replica), "--backup", id.slice(0, 8), name],
      run: () => call("Volumes/RestoreVolumes", { names: [name], replica, backup: id }).then(completion),
    },
  ];
}

/** @param {api.StartedOperations} started */
async function completion({ ids: [id] = [], warnings = [], failures }) {
  if (failures) throw new Error(failures.join("; "));
  for (;;) {
    const { step, error } = (await call("Volumes/AwaitOperation", { id })).operation ?? {};
    if (step === "OPERATION_STEP_FAILED") throw new Error(error);
    if (step === "OPERATION_STEP_COMPLETED") return { warnings: warnings.concat(error ?? []) };
  }
}
