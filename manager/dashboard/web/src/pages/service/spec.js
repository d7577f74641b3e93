// The main settings of a service. Environment values are left out, since a dashboard is often on a shared screen.

import { bytes, enumLabel, plural } from "../../format.js";
import { specActions } from "../../model/spec-actions.js";
import { actionButtons } from "../../ui/action-dialog.js";
import { commandBox } from "../../ui/controls.js";
import { age, card, facts, mono, pairs, stackLink, tags } from "../../ui/elements.js";

/** @param {import("../service.js").TabProps} props */
export function Spec({ service }) {
  const { container = {}, networks, placement, reservations } = service.spec.task ?? {};
  const general = facts({
    ID: mono(service.id),
    Stack: stackLink(service.stack),
    Revision: service.revision,
    Created: age(service.meta.createdAt),
    Networks: tags(networks?.map(({ network = "" }) => network)),
    "Published ports": tags(service.endpoint?.ports?.map(port)),
    Constraints: tags(placement?.constraints),
    "Depends on": tags(service.spec.dependsOn?.map((dependency) => dependency.service ?? "")),
    Labels: pairs(service.spec.labels),
  });
  const process = facts({
    Image: mono(container.image),
    Digest: mono(container.imageDigest),
    Entrypoint: tags(container.command?.values),
    Command: tags(container.args?.values),
    User: container.user,
    Environment: tags(Object.keys(container.env ?? {}).sort()),
    Mounts: tags(container.mounts?.map(mount)),
    "Secrets and configs": tags(container.payloads?.map(({ source, target }) => `${source} → ${target}`)),
    Reservations: resources(reservations),
    Limits: resources(container.limits),
    Labels: pairs(container.labels),
  });
  const command = service.spec.own ? ["inspect", service.id] : ["service", "inspect", service.spec.name];
  return [
    card("Service", general),
    card("Container", process, actionButtons(specActions(service))),
    commandBox(command),
  ];
}

/** @param {api.PublishedPort} port */
function port({ published, target, protocol }) {
  return `${published ?? "any"} → ${target}/${enumLabel(protocol).toLowerCase()}`;
}

/** @param {api.Mount} mount */
function mount({ bind, volume, image, target, readOnly }) {
  const source = volume ? (volume.name ?? "anonymous volume") : (bind?.path ?? image?.image ?? "tmpfs");
  return `${source} → ${target}${readOnly ? " (read-only)" : ""}`;
}

/** @param {api.Resources} amounts */
function resources({ cpuNanos, memoryBytes } = {}) {
  return [cpuNanos && plural(Number(cpuNanos) / 1e9, "CPU"), memoryBytes && bytes(memoryBytes)]
    .filter(Boolean)
    .join(", ");
}
