// States as a label and a colour, and the names of tasks. The manager's verdicts are in api/verdicts.js.

import { cluster } from "../api/cluster.js";
import { enumLabel } from "../format.js";

/** From the most to the least urgent. */
export const TONES = /** @type {const} */ (["bad", "warn", "busy", "good", "idle"]);

/** @typedef {typeof TONES[number]} Tone */
/** @typedef {{tone: Tone, label: string}} Status */

/** Canaries have the slots above this one, as in core/src/model/networking/route.rs. */
const CANARY_SLOT_BASE = 1_000_000;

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

/** @param {api.Slot} slot */
export const isCanary = ({ replica = 0 }) => replica > CANARY_SLOT_BASE;

/** @param {api.Slot} slot */
export function slotName(slot) {
  if (isCanary(slot)) return `canary-${Number(slot.replica) - CANARY_SLOT_BASE}`;
  return slot.node ? cluster.nodeName(slot.node) : String(slot.replica);
}

/** @param {api.Task} task */
export const taskName = (task) => `${cluster.services.get(task.service)?.spec.name}.${slotName(task.slot)}`;

/** @param {api.Node} node @param {api.ListNodesResponse | undefined} list */
export function nodeRole(node, list) {
  const summary = list?.nodes?.find((item) => item.node.id === node.id);
  if (summary?.reachability === "MANAGER_REACHABILITY_UNREACHABLE") return "Unreachable manager";
  return summary?.leader ? "Leader" : enumLabel(node.spec.role);
}

/** @param {Status} item */
export const needsAttention = ({ tone }) => tone !== "good" && tone !== "idle";
