// Creates, updates and removes secrets and configs.

import { toBase64 } from "../api/base64.js";
import { call } from "../api/calls.js";
import { cluster } from "../api/cluster.js";
import { canOperate, isAdmin } from "../api/session.js";

/** @import { Action } from "./actions.js" */

const STACK_LABEL = "com.docker.stack.namespace";
/** The limit of a secret. In base64, it fits one frame. */
const MAX_BYTES = 500 * 1024;

/** @param {api.PayloadKind} [kind] */
export const kindName = (kind) => (kind === "PAYLOAD_KIND_SECRET" ? "secret" : "config");

/** @param {api.PayloadKind} kind @returns {Action[]} */
export function createActions(kind) {
  if (!canOperate()) return [];
  const stacks = [...cluster.stacks.values()].map(({ spec }) => spec.name).sort();
  /** @param {string} name @param {string} stack */
  const fullName = (name, stack) => (!stack || name.startsWith(`${stack}_`) ? name : `${stack}_${name}`);
  return [
    {
      label: "Create",
      subject: `a new ${kindName(kind)}`,
      description: "To use it, declare it as external in the compose file.",
      fields: [
        { label: "Name" },
        { label: "Stack", options: isAdmin() ? ["", ...stacks] : stacks },
        { label: "Content", type: "lines" },
      ],
      command: (name, stack) => [
        kindName(kind),
        "create",
        ...(stack ? ["--label", `${STACK_LABEL}=${stack}`] : []),
        fullName(name, stack),
        "-",
      ],
      run: async (name, stack, text) =>
        call("Payloads/CreatePayload", {
          spec: { kind, name: fullName(name, stack), labels: stack ? { [STACK_LABEL]: stack } : {} },
          content: encode(text),
        }),
    },
  ];
}

/**
 * The update fails if another one has come between.
 * @param {api.PayloadSummary} summary
 * @param {string} [value] A config's text.
 * @returns {Action[]}
 */
export function payloadActions({ payload, services }, value) {
  if (!canOperate() || !payload) return [];
  const [{ kind, name = "", labels } = {}, reference] = [payload.spec, payload.id];
  const effect = services ? `Replaces the tasks of ${services.join(", ")}.` : "No service uses it.";
  // A text area turns every line ending into a line feed.
  const ending = value?.includes("\r\n") ? "\r\n" : "\n";
  return [
    {
      label: "Update",
      subject: name,
      description: `${effect} If a compose file supplies the content, its next deploy undoes this.`,
      fields: [{ label: "Content", type: "lines", value }],
      command: () => [kindName(kind), "update", name, "-"],
      run: async (text) =>
        call("Payloads/UpdatePayload", {
          kind,
          reference,
          labels,
          version: payload.meta?.version,
          content: encode(text.replace(/\r?\n/g, ending)),
        }),
    },
    {
      label: "Remove",
      subject: name,
      description: "Deletes all of its versions, unless a service uses it.",
      style: "danger",
      command: () => [kindName(kind), "rm", name],
      run: () => call("Payloads/RemovePayload", { kind, reference }),
    },
  ];
}

/** @param {string} text */
function encode(text) {
  const bytes = new TextEncoder().encode(text);
  if (bytes.length > MAX_BYTES) throw new RangeError("expected at most 500 KiB");
  return toBase64(bytes);
}
