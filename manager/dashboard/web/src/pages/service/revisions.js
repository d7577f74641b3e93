// The retained revisions of a service.

import { useQuery } from "../../api/queries.js";
import { canOperate } from "../../api/session.js";
import { rollBack } from "../../model/actions.js";
import { imageName } from "../../model/health.js";
import { status } from "../../model/status.js";
import { actionButtons } from "../../ui/action-dialog.js";
import { ageColumn } from "../../ui/columns.js";
import { badge, mono, tags } from "../../ui/elements.js";
import { table } from "../../ui/table.js";
import { rollout } from "./summary.js";

/** @param {import("../service.js").TabProps} props */
export function Revisions({ service }) {
  const { data, error } = useQuery(
    "Control/ServiceHistory",
    { reference: service.id },
    { version: service.meta.version },
  );
  const canRollBack = canOperate() && !service.spec.own;
  const revisions = table({
    title: "Revisions",
    rows: data && (data.revisions ?? []).toReversed(),
    error,
    id: (revision) => revision.number,
    empty: ["No revisions"],
    columns: [
      { title: "Revision", value: ({ number }) => `#${number}` },
      {
        title: "Status",
        cell: ({ number }) =>
          number === data?.current
            ? badge(status("good", "Current"))
            : number === data?.previous && badge(status("idle", "Previous")),
      },
      ageColumn("Created", (revision) => revision.meta?.createdAt),
      { title: "Image", kind: "text", cell: (revision) => mono(imageName(revision.image)) },
      { title: "Changes", kind: "text", cell: (revision) => tags(revision.changes) },
      {
        title: "",
        kind: "buttons",
        cell: ({ number }) => canRollBack && number !== data?.current && actionButtons([rollBack(service, number)]),
      },
    ],
  });
  return [rollout(service), revisions];
}
