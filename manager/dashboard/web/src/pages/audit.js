// The audit log. The managers do the filtering.

import { useState } from "preact/hooks";
import { POLL_MS, useQuery } from "../api/queries.js";
import { dateTime } from "../format.js";
import { status } from "../model/status.js";
import { statusColumn } from "../ui/columns.js";
import { searchBox, select, useDebounced } from "../ui/controls.js";
import { notice, pageHeader, prose } from "../ui/elements.js";
import { html } from "../ui/html.js";
import { table } from "../ui/table.js";

const MAX_RECORDS = 500;

/** @type {Record<string, import("../model/status.js").Tone>} */
const RESULTS = { ok: "good", failed: "warn", denied: "bad", unknown: "idle" };

/** @param {import("../pages.js").PageProps} props */
export function Audit({ name }) {
  const [user, setUser] = useState(name);
  const [call, setCall] = useState("");
  const [object, setObject] = useState("");
  const [result, setResult] = useState("");
  const request = {
    user: useDebounced(user),
    call: useDebounced(call),
    object: useDebounced(object),
    result,
    limit: MAX_RECORDS,
  };
  const { data, error } = useQuery("Audit/List", request, { every: POLL_MS });
  const records = table({
    title: "Records",
    rows: data && (data.records ?? []).toReversed(),
    error,
    id: (record) => record.id,
    empty: ["No records", "No recorded call matches these filters."],
    tools: [
      searchBox("User", user, setUser),
      searchBox("Call", call, setCall),
      searchBox("Object", object, setObject),
      select("Result", [["", "All results"], ...Object.keys(RESULTS).map((key) => [key, key])], result, setResult),
    ],
    columns: [
      { title: "Call", value: (record) => record.call },
      statusColumn((record) => status(RESULTS[record.result ?? ""] ?? "idle", record.result ?? ""), "Result"),
      { title: "Time", value: (record) => dateTime(record.wall) },
      {
        title: "User",
        value: (record) => record.user,
        cell: (record) =>
          html`<span title=${record.credential && `Credential ${record.credential}`}>${record.user}</span>`,
      },
      { title: "Address", minor: true, value: (record) => record.address },
      { title: "Object", kind: "text", value: (record) => record.object },
      { title: "Details", kind: "text", value: (record) => record.details },
    ],
  });
  return [
    pageHeader("Audit log", {
      summary: prose(`Who did what: the newest ${MAX_RECORDS} matches. \`shoal audit\` reads older ones.`),
    }),
    data?.warnings?.map((text) => notice("warn", text)),
    records,
  ];
}
