// The changes that the dashboard can make, each with the command line that does the same.

import { call } from "../api/calls.js";
import { cluster } from "../api/cluster.js";
import { canOperate, isAdmin } from "../api/session.js";
import { canPromote, isJob, isPaused, isUpdating } from "./health.js";

/**
 * @typedef {object} Action
 * @property {string} label
 * @property {string} subject
 * @property {string} description
 * @property {"primary" | "danger"} [style]
 * @property {Field[]} [fields]
 * @property {(...values: string[]) => string[]} command Takes one value for each field, as does `run`.
 * @property {(...values: string[]) => Promise<object & {warnings?: string[]}>} run
 * @property {() => Promise<{warnings?: string[]}>} [plan] A dry run, whose warnings the dialog shows.
 */

/**
 * @typedef {object} Field
 * @property {string} label
 * @property {string} [value]
 * @property {"number" | "lines"} [type]
 * @property {number} [max]
 * @property {string[]} [options]
 * @property {boolean} [optional]
 */

/** As in core/src/request/limits.rs. */
const MAX_REPLICAS = 100_000;

/** How often a write is tried when the object changes between reading and writing it. */
const MAX_ATTEMPTS = 5;

/**
 * Returns the actions that the user's role and the service's state allow.
 * @param {api.Service} service
 */
export function serviceActions(service) {
  if (!canOperate() || service.spec.own || service.removal) return [];
  if (isJob(service)) return jobActions(service);
  return [
    canPromote(service) && promote(service),
    (isUpdating(service) || isPaused(service)) && pauseOrResume(service),
    Boolean(service.spec.replicated) && !service.spec.automation?.autoscale && scale(service),
    restart(service),
    Boolean(service.previousRevision) && rollBack(service),
  ].filter((action) => action !== false);
}

/** @param {api.Node} node @returns {Action[]} */
export function nodeActions(node) {
  if (!isAdmin()) return [];
  return [
    node.spec.availability !== "AVAILABILITY_ACTIVE" && setAvailability(node, "active"),
    node.spec.availability !== "AVAILABILITY_DRAIN" && setAvailability(node, "drain"),
  ].filter((action) => action !== false);
}

/** @param {api.Service} service @param {string} [to] @returns {Action} */
export function rollBack({ id, spec: { name } }, to) {
  return {
    label: "Roll back",
    subject: name,
    description: `Replaces the tasks with those of ${to ? `revision ${to}` : "the last earlier revision that ran"}. The replica count stays.`,
    command: () => ["service", "rollback", ...(to ? ["--to", to] : []), name],
    run: () =>
      editService(id, ({ meta }) => call("Control/RollbackService", { reference: id, version: meta.version, to })),
  };
}

/** @param {api.Stack} stack @param {string} to @returns {Action} */
export function rollBackStack({ id, spec: { name } }, to) {
  return {
    label: "Roll back",
    subject: name,
    description: `Deploys revision ${to} again. Services that were added since then stay.`,
    command: () => ["stack", "rollback", "--to", to, name],
    plan: () => call("Control/RollbackStack", { reference: id, to, plan: true }),
    run: () => call("Control/RollbackStack", { reference: id, to }),
  };
}

/** @param {api.Service} service @returns {Action} */
function scale({ id, spec }) {
  return {
    label: "Scale",
    subject: spec.name,
    description: "Starts or stops tasks until this many are running.",
    fields: [{ label: "Replicas", type: "number", max: MAX_REPLICAS, value: String(spec.replicated?.replicas ?? 0) }],
    command: (replicas) => ["service", "scale", `${spec.name}=${replicas}`],
    run: (replicas) => call("Control/ScaleServices", { scales: [{ reference: id, replicas: Number(replicas) }] }),
  };
}

/** @param {api.Service} service @returns {Action} */
function restart({ id, spec: { name } }) {
  return {
    label: "Restart",
    subject: name,
    description: "Replaces every task in a rolling update.",
    command: () => ["service", "update", "--force", name],
    run: () =>
      editService(id, ({ meta, spec }) =>
        call("Control/UpdateService", { reference: id, version: meta.version, spec, force: true }),
      ),
  };
}

/** @param {api.Service} service @returns {Action} */
function promote({ id, spec: { name } }) {
  return {
    label: "Promote",
    subject: name,
    description: "Accepts the canaries and updates the remaining tasks.",
    style: "primary",
    command: () => ["service", "promote", name],
    run: () => call("Routing/Promote", { reference: id }),
  };
}

/** @param {api.Service} service @returns {Action} */
function pauseOrResume(service) {
  const resume = isPaused(service);
  return {
    label: resume ? "Resume update" : "Pause update",
    subject: service.spec.name,
    description: resume ? "Continues to replace tasks." : "Replaces no further task. Both revisions keep running.",
    command: () => ["service", resume ? "resume" : "pause", service.spec.name],
    run: () => call("Control/PauseUpdate", { reference: service.id, resume }),
  };
}

/** @param {api.Service} job */
function jobActions({ id, spec, automation }) {
  /** @param {string} label @param {api.JobAction} action @param {string} description @returns {Action} */
  const change = (label, action, description) => ({
    label,
    subject: spec.name,
    description,
    command: () => ["job", action.replace("JOB_ACTION_", "").toLowerCase(), spec.name],
    run: () => call("Automation/ChangeJob", { reference: id, action }),
  });
  const [isScheduled, status] = [Boolean(spec.automation?.schedule), automation?.job];
  return [
    change("Run now", "JOB_ACTION_RUN", "Starts a run of this job."),
    Boolean(status?.runs?.some((run) => run.state === "RUN_STATE_RUNNING")) &&
      change("Stop", "JOB_ACTION_STOP", "Ends the active run."),
    isScheduled &&
      (status?.suspended
        ? change("Resume", "JOB_ACTION_RESUME", "Starts runs at their scheduled times again.")
        : change(
            "Suspend",
            "JOB_ACTION_SUSPEND",
            "Starts no scheduled run until you resume it. An active run continues.",
          )),
  ].filter((action) => action !== false);
}

/** @param {api.Node} node @param {"active" | "drain"} value @returns {Action} */
function setAvailability({ id }, value) {
  const [name, drain] = [cluster.nodeName(id), value === "drain"];
  const isAmbiguous = () =>
    name.startsWith("-") || [...cluster.nodes.keys()].some((other) => other !== id && cluster.nodeName(other) === name);
  const write = async () => {
    const { meta, spec } = (await call("Control/GetNode", { reference: id })).node.node;
    spec.availability = drain ? "AVAILABILITY_DRAIN" : "AVAILABILITY_ACTIVE";
    return call("Control/UpdateNode", { reference: id, version: meta.version, spec });
  };
  return {
    label: drain ? "Drain" : "Activate",
    subject: name,
    description: drain
      ? "Moves the tasks to other nodes. A task whose volume is on this node stops, and waits for the node."
      : "Lets the node receive tasks again.",
    style: drain ? "danger" : undefined,
    command: () => ["node", "update", "--availability", value, isAmbiguous() ? id : name],
    run: () => retryIfStale(write),
  };
}

/**
 * @template T
 * @param {string} reference
 * @param {(current: api.Service) => Promise<T>} write
 */
export function editService(reference, write) {
  return retryIfStale(async () => write((await call("Control/GetService", { reference })).service.service));
}

/**
 * @template T
 * @param {() => Promise<T>} write
 */
async function retryIfStale(write) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await write();
    } catch (error) {
      if (attempt === MAX_ATTEMPTS || /** @type {api.ErrorDetails} */ (error).code !== "ERROR_CODE_STALE") throw error;
    }
  }
}
