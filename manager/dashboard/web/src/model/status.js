// The states of tasks and backups, as a label and a colour.

import { cluster } from "../api/cluster.js";
import { enumLabel } from "../format.js";

/** From the most to the least urgent. */
export const TONES = /** @type {const} */ (["bad", "warn", "busy", "good", "idle"]);

/** @typedef {typeof TONES[number]} Tone */
/** @typedef {{tone: Tone, label: string}} Status */

/** Canaries have the slots above this one, as in core/src/model/route.rs. */
const CANARY_SLOT_BASE = 1_000_000;

/**
 * The waits that only a user can end.
 * @type {api.Wait["code"][]}
 */
const BLOCKING_WAITS = [
  "WAIT_CODE_NO_READY_NODE",
  "WAIT_CODE_INSUFFICIENT_RESOURCES",
  "WAIT_CODE_CONSTRAINT_UNMET",
  "WAIT_CODE_HOST_PORT_TAKEN",
  "WAIT_CODE_MAX_REPLICAS_REACHED",
  "WAIT_CODE_VOLUME_NODE",
  "WAIT_CODE_NO_ADDRESS",
  "WAIT_CODE_PORT_TAKEN",
];

/** @type {(tone: Tone, label: string) => Status} */
export const status = (tone, label) => ({ tone, label });

/**
 * Returns a number that sorts urgent states first.
 * @param {{tone: Tone}} item
 */
export const urgency = ({ tone }) => TONES.indexOf(tone);

/** @param {api.Task} task */
export const isLive = ({ desired }) => desired === "DESIRED_STATE_RUNNING" || desired === "DESIRED_STATE_READY";

/** @param {api.Task} task */
export const isRunning = (task) => task.status.state === "TASK_STATE_RUNNING";

/** @param {api.Task} task */
export const hasFailed = ({ status: { state } }) => state === "TASK_STATE_FAILED" || state === "TASK_STATE_REJECTED";

/** @param {api.Slot} slot */
export const isCanary = ({ replica = 0 }) => replica > CANARY_SLOT_BASE;

/** @param {api.Slot} slot */
export function slotName(slot) {
  if (isCanary(slot)) return `canary-${Number(slot.replica) - CANARY_SLOT_BASE}`;
  return slot.node ? cluster.nodeName(slot.node) : String(slot.replica);
}

/** @param {api.Task} task */
export const taskName = (task) => `${cluster.services.get(task.service)?.spec.name}.${slotName(task.slot)}`;

/** @param {api.Task} task */
export function taskStatus(task) {
  const label = enumLabel(task.status.state);
  if (hasFailed(task)) return status("bad", label);
  if (!isLive(task)) return status("idle", isRunning(task) ? "Stopping" : label);
  if (BLOCKING_WAITS.includes(task.wait?.code)) return status("warn", label);
  if (isRunning(task)) return status("good", label);
  return task.restarts?.streak ? status("warn", "Restarting") : status("busy", label);
}

/** @param {api.Node} node @param {api.ListNodesResponse | undefined} list */
export function nodeRole(node, list) {
  const summary = list?.nodes?.find((item) => item.node.id === node.id);
  if (summary?.reachability === "MANAGER_REACHABILITY_UNREACHABLE") return "Unreachable manager";
  return summary?.leader ? "Leader" : enumLabel(node.spec.role);
}

/** @param {api.BackupStatus} backup */
export function backupStatus(backup = {}) {
  if (backup.checkError) return status("bad", "Check failed");
  if (backup.error) return status("bad", "Backup failed");
  if (backup.stalled) return status("bad", "Store not responding");
  if (backup.retentionError) return status("warn", "Retention failed");
  if (backup.late) return status("warn", "Backup late");
  return backup.last ? status("good", "Backed up") : status("idle", "No backup");
}

/** @param {Status} item */
export const needsAttention = ({ tone }) => tone !== "good" && tone !== "idle";

/** @param {api.Node} node */
export function networkProblems({ description: { problems = [], paths = [] } = {} }) {
  return [
    ...problems.map(({ what, remedy }) => (remedy ? `${what}: ${remedy}` : `${what}`)),
    ...paths.map(({ address, fault }) => `${enumLabel(fault?.replace("PATH_FAULT_", ""))} path to ${address}`),
  ];
}
