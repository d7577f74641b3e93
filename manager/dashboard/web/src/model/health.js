// The kinds of services, and the states of their updates.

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

/**
 * Returns a service's image. One that was built for a stack is shown without the repository of all such images.
 * @param {string | undefined} image
 */
export const imageName = (image) => image?.replace(/^shoal\.invalid\/builds\/([^:@]+).*/, "$1 (built)");
