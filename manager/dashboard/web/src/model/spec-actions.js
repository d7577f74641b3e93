// Changes a service's image or one of its variables.

import { call } from "../api/calls.js";
import { canOperate } from "../api/session.js";
import { editService } from "./actions.js";
import { isJob } from "./health.js";

/** @param {api.Service} service @returns {import("./actions.js").Action[]} */
export function specActions(service) {
  const { id, spec, stack } = service;
  if (!canOperate() || spec.own || service.removal) return [];
  const jobEffect = spec.automation?.schedule ? "Applies to the next run." : "Runs the job again.";
  const effect = isJob(service) ? jobEffect : "Replaces the tasks in a rolling update.";
  const common = {
    subject: spec.name,
    description: stack ? `${effect} Change the compose file too, or the next deploy undoes this.` : effect,
  };
  const names = Object.keys(spec.task?.container?.env ?? {}).sort();
  /** @param {(container: api.ContainerSpec) => unknown} change */
  const edit = (change) =>
    editService(id, (current) => {
      change(current.spec.task?.container ?? {});
      return call("Control/UpdateService", { reference: id, version: current.meta.version, spec: current.spec });
    });
  /** @type {import("./actions.js").Action[]} */
  const actions = [
    {
      ...common,
      label: "Change image",
      fields: [{ label: "Image", value: spec.task?.container?.image }],
      command: (image) => ["service", "update", "--image", image.trim(), spec.name],
      run: (image) => edit((container) => Object.assign(container, { image: image.trim(), imageDigest: undefined })),
    },
    {
      ...common,
      label: "Set variable",
      fields: [{ label: "Name" }, { label: "Value", type: "lines", optional: true }],
      command: (name, value) => ["service", "update", "--env-add", `${name.trim()}=${value}`, spec.name],
      run: (name, value) => edit((container) => (container.env = { ...container.env, [name.trim()]: value })),
    },
    {
      ...common,
      label: "Remove variable",
      fields: [{ label: "Name", options: names }],
      command: (name) => ["service", "update", "--env-rm", name, spec.name],
      run: (name) => edit((container) => delete container.env?.[name]),
    },
  ];
  return actions.filter(({ fields }) => fields?.[0].options?.length !== 0);
}
