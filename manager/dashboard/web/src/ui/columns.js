// Columns that several tables share.

import { bytes, cpu, millis } from "../format.js";
import { age, badge } from "./elements.js";

/** @import { Column } from "./table.js" */

/**
 * @template T
 * @param {(row: T) => import("../model/status.js").Status} statusOf
 * @returns {Column<T>}
 */
export function statusColumn(statusOf, title = "Status") {
  return { title, value: (row) => statusOf(row).label, cell: (row) => badge(statusOf(row)) };
}

/**
 * @template T
 * @param {string} title
 * @param {(row: T) => string | undefined} wallOf
 * @returns {Column<T>}
 */
export function ageColumn(title, wallOf) {
  return { title, value: (row) => -millis(wallOf(row)), cell: (row) => age(wallOf(row)) };
}

/**
 * @param {Record<string, api.ResourceUsage>} usage By the rows' IDs.
 * @returns {Column<{id: string}>[]}
 */
export function usageColumns(usage = {}) {
  return [
    {
      title: "CPU",
      kind: "number",
      value: ({ id }) => usage[id]?.cpus ?? 0,
      cell: ({ id }) => usage[id] && cpu(usage[id].cpus),
    },
    {
      title: "Memory",
      kind: "number",
      value: ({ id }) => Number(usage[id]?.memoryBytes ?? 0),
      cell: ({ id }) => usage[id] && bytes(usage[id].memoryBytes),
    },
  ];
}
