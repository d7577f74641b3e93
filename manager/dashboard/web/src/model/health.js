// Summarizes services from their tasks. The counts follow core/src/report/explain.rs.

import { cluster } from "../api/cluster.js";
import { hasFailed, isCanary, isLive, isRunning, nodeStatus, status, taskStatus, urgency } from "./status.js";

/** @typedef {import("./status.js").Status & {running: number, desired: number}} Health */

/** @type {WeakMap<api.Service, {version: string, health: Health}>} */
const cache = new WeakMap();

/** @param {api.Service} service */
export const isJob = ({ spec }) => Boolean(spec.replicatedJob ?? spec.globalJob);

/** @param {api.Service} service */
export const isUpdating = ({ update }) =>
  update?.state === "UPDATE_STATE_UPDATING" || update?.state === "UPDATE_STATE_ROLLING_BACK";

/** @param {api.Service} service */
export const isPaused = ({ update }) =>
  update?.state === "UPDATE_STATE_PAUSED" || update?.state === "UPDATE_STATE_ROLLBACK_PAUSED";

/** @param {api.Service} service */
export const canPromote = ({ update }) =>
  update?.state === "UPDATE_STATE_UPDATING" && update.canary?.healthySince !== undefined && !update.canary.promoted;

/** @param {api.Service} service */
export function modeName(service) {
  const { own, automation, global } = service.spec;
  if (own) return "Container";
  if (isJob(service)) return automation?.schedule ? "Scheduled job" : "Job";
  if (global) return "Global";
  return automation?.autoscale ? "Autoscaled" : "Replicated";
}

/** @param {api.Service} service @returns {Health} */
export function serviceHealth(service) {
  const [version, cached] = [cluster.versionOf(service), cache.get(service)];
  if (cached?.version === version) return cached.health;
  const counts = countSlots(service);
  const { tone, label } = isJob(service) ? jobStatus(service, counts) : serviceStatus(service, counts);
  const health = { tone, label, running: counts.running, desired: counts.desired };
  cache.set(service, { version, health });
  return health;
}

/**
 * Adds up the counts, and returns the most urgent state.
 * @param {api.Service[]} services
 * @returns {Health}
 */
export function totalHealth(services) {
  const total = { ...status("idle", "Idle"), running: 0, desired: 0 };
  for (const health of services.map(serviceHealth)) {
    if (urgency(health) < urgency(total)) [total.tone, total.label] = [health.tone, health.label];
    total.running += health.running;
    total.desired += health.desired;
  }
  return total.label === "Down" && total.running > 0 ? { ...total, label: "Degraded" } : total;
}

/** @param {api.Service} service */
function countSlots(service) {
  const { replicated, global, own } = service.spec;
  const current = cluster
    .tasksOf(service)
    .filter((task) => !isCanary(task.slot) && (!isJob(service) || isLive(task) || task.revision === service.revision));
  const counts = { live: 0, running: 0, blocked: 0, failed: 0, completed: 0 };
  for (const tasks of Map.groupBy(current, ({ slot }) => slot.replica ?? slot.node).values()) {
    const live = tasks.filter(isLive);
    if (live.length > 0) {
      counts.live++;
      if (live.some(isRunning)) counts.running++;
      if (live.some((task) => taskStatus(task).tone === "warn")) counts.blocked++;
      continue;
    }
    const last = tasks.reduce((a, b) => (Number(a.sequence ?? 0) > Number(b.sequence ?? 0) ? a : b));
    const node = cluster.nodes.get(last.slot.node ?? "");
    if (last.desired === "DESIRED_STATE_REMOVE" || (global && (!node || nodeStatus(node).tone !== "good"))) continue;
    if (hasFailed(last)) counts.failed++;
    if (last.status.state === "TASK_STATE_COMPLETE") counts.completed++;
  }
  const desired = replicated && !own ? (replicated.replicas ?? 0) : counts.live + (global ? counts.failed : 0);
  return { ...counts, desired };
}

/** @param {api.Service} service @param {ReturnType<typeof countSlots>} counts */
function serviceStatus(service, { running, desired, blocked, failed, completed }) {
  if (service.removal) return status("idle", "Removing");
  if (isPaused(service)) return status("bad", "Update paused");
  if (desired === 0) return status("idle", "Stopped");
  if (blocked > 0 || (failed > 0 && running < desired))
    return running ? status("warn", "Degraded") : status("bad", "Down");
  if (canPromote(service)) return status("busy", "Canary ready");
  if (service.update?.state === "UPDATE_STATE_ROLLING_BACK") return status("busy", "Rolling back");
  if (isUpdating(service)) return status("busy", "Updating");
  if (running + completed < desired) return status("busy", "Starting");
  return running > 0 ? status("good", "Healthy") : status("idle", "Completed");
}

/** @param {api.Service} service @param {ReturnType<typeof countSlots>} counts */
function jobStatus({ spec, automation }, { live, blocked, failed, completed }) {
  if (live > 0) return blocked > 0 ? status("warn", "Waiting") : status("good", "Running");
  if (spec.automation?.schedule) {
    if (automation?.job?.suspended) return status("idle", "Suspended");
    return automation?.job?.runs?.at(-1)?.state === "RUN_STATE_FAILED"
      ? status("bad", "Run failed")
      : status("idle", "Scheduled");
  }
  return failed > 0 ? status("bad", "Run failed") : status("idle", completed > 0 ? "Completed" : "Idle");
}
