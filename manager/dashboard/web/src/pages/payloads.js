// The lists of secrets and configs, and one config with its content. A secret's content never reaches the browser.

import { h } from "preact";
import { fromBase64 } from "../api/base64.js";
import { POLL_MS, useQuery } from "../api/queries.js";
import { createActions, kindName, payloadActions } from "../model/payload-actions.js";
import { href } from "../router.js";
import { actionButtons, appliedActions } from "../ui/action-dialog.js";
import { ageColumn } from "../ui/columns.js";
import { card, emptyState, link, pageHeader, whenLoaded } from "../ui/elements.js";
import { html } from "../ui/html.js";
import { table } from "../ui/table.js";

export const Secrets = () => h(Payloads, { kind: "PAYLOAD_KIND_SECRET", title: "Secrets" });
export const Configs = () => h(Payloads, { kind: "PAYLOAD_KIND_CONFIG", title: "Configs" });

/** @param {import("../pages.js").PageProps} props */
export function Config({ name }) {
  const query = useQuery(
    "Payloads/GetPayload",
    { kind: "PAYLOAD_KIND_CONFIG", reference: name },
    { version: appliedActions, every: POLL_MS },
  );
  return whenLoaded(query, ({ payload, content }) => {
    const text = content && decode(content);
    return [
      pageHeader(name, { parent: "configs", actions: payload && actionButtons(payloadActions(payload, text)) }),
      card(
        "Content",
        text
          ? html`<pre class="console log" tabindex="0">${text}</pre>`
          : emptyState(content ? "It is not text" : "It is empty, or your role cannot read it"),
      ),
    ];
  });
}

/** @param {{kind: api.PayloadKind, title: string}} props */
function Payloads({ kind, title }) {
  const { data, error } = useQuery("Payloads/ListPayloads", { kind }, { version: appliedActions, every: POLL_MS });
  const isSecret = kind === "PAYLOAD_KIND_SECRET";
  const name = (/** @type {api.PayloadSummary} */ row) => row.payload?.spec?.name ?? "";
  const list = table({
    title: `All ${kindName(kind)}s`,
    rows: data && (data.payloads ?? []),
    error,
    id: name,
    sortBy: "Name",
    filter: true,
    empty: [`No ${kindName(kind)}s`],
    columns: [
      {
        title: "Name",
        value: name,
        cell: (row) => (isSecret ? name(row) : link(href("configs", name(row)), name(row))),
      },
      { title: "Version", kind: "number", value: (row) => Number(row.payload?.version) },
      { title: "Used by", kind: "text", minor: true, value: (row) => row.services?.join(", ") },
      ageColumn("Updated", (row) => row.payload?.meta?.updatedAt),
      { title: "", kind: "buttons", cell: (row) => isSecret && actionButtons(payloadActions(row)) },
    ],
  });
  return [
    pageHeader(title, {
      summary: "Files that the cluster stores for services.",
      actions: actionButtons(createActions(kind)),
    }),
    list,
  ];
}

/** @param {string} content */
function decode(content) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(fromBase64(content));
  } catch {
    return undefined;
  }
}
