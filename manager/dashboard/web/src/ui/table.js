// A card with a table that can be filtered and sorted. Only one page of rows is rendered.

import { h } from "preact";
import { useState } from "preact/hooks";
import { compareText } from "../format.js";
import { searchBox } from "./controls.js";
import { card, emptyState, errorNotice, loading } from "./elements.js";
import { html } from "./html.js";

/** @import { ComponentChildren as Content } from "preact" */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: T) => string | number | undefined} [value] Sorts the rows. Text also filters them.
 * @property {(row: T) => Content} [cell] Defaults to the value.
 * @property {"number" | "text" | "buttons"} [kind] Long `text` wraps.
 * @property {boolean} [minor] Hides the column on narrow screens.
 */

/**
 * @template T
 * @typedef {object} TableProps
 * @property {string} title
 * @property {T[] | undefined} rows Absent while loading.
 * @property {(row: T) => unknown} id
 * @property {Column<T>[]} columns
 * @property {[title: string, hint?: string]} empty
 * @property {api.ErrorDetails} [error]
 * @property {string} [sortBy] The title of the column that sorts the rows at first.
 * @property {boolean} [filter]
 * @property {number} [pageSize]
 * @property {Content} [tools]
 */

/**
 * @template T
 * @param {TableProps<T>} props
 */
export const table = (props) => h(/** @type {typeof Table<T>} */ (Table), { key: props.title, ...props });

/**
 * @template T
 * @param {TableProps<T>} props
 */
function Table({ title, rows, id, columns, empty, error, sortBy, filter, pageSize = 50, tools }) {
  const [text, setText] = useState("");
  const [order, setOrder] = useState({ title: sortBy, sign: 1 });
  const [page, setPage] = useState(0);
  const sortKey = columns.find((column) => column.title === order.title)?.value;
  const matches = sorted(filtered(rows ?? [], columns, text), sortKey, order.sign);
  const current = Math.min(page, Math.ceil(matches.length / pageSize) - 1);
  const [start, end] = [current * pageSize, Math.min((current + 1) * pageSize, matches.length)];

  /** @param {Column<T>} column */
  const heading = (column) => {
    const isSorted = column.title === order.title;
    const firstSign = column.kind === "number" ? -1 : 1;
    const sort = () => setOrder({ title: column.title, sign: isSorted ? -order.sign : firstSign });
    return html`
      <th class=${classes(column)} aria-sort=${isSorted ? (order.sign > 0 ? "ascending" : "descending") : undefined}>
        ${column.value ? html`<button onClick=${sort}>${column.title}</button>` : column.title}
      </th>`;
  };
  const pager = html`
    <footer class="row actions">
      <span class="muted">${start + 1}–${end} of ${matches.length.toLocaleString("en")}</span>
      <button disabled=${start === 0} onClick=${() => setPage(current - 1)}>Previous</button>
      <button disabled=${end === matches.length} onClick=${() => setPage(current + 1)}>Next</button>
    </footer>`;
  const content = () => {
    if (!rows) return errorNotice(error) ?? loading();
    if (rows.length === 0) return emptyState(...empty);
    if (matches.length === 0) return emptyState("No matches", `Nothing contains “${text}”.`);
    return html`
      <div class="scroll">
        <table>
          <thead><tr>${columns.map(heading)}</tr></thead>
          <tbody>${matches.slice(start, end).map((row) => html`<tr key=${id(row)}>${cells(row, columns)}</tr>`)}</tbody>
        </table>
      </div>
      ${matches.length > pageSize && pager}`;
  };
  const search = searchBox("Filter", text, (value) => {
    setText(value);
    setPage(0);
  });
  return card(title, content(), [tools, filter && search]);
}

/** @param {{kind?: string, minor?: boolean}} column */
const classes = ({ kind = "", minor }) => (minor ? `${kind} minor` : kind);

/**
 * @template T
 * @param {T} row
 * @param {Column<T>[]} columns
 */
function cells(row, columns) {
  return columns.map(
    (column) =>
      html`<td class=${classes(column)} data-title=${column.title}>${(column.cell ?? column.value)?.(row)}</td>`,
  );
}

/**
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {string} text
 */
function filtered(rows, columns, text) {
  if (!text) return rows;
  const words = text.toLowerCase().split(" ");
  return rows.filter((row) => {
    const values = columns.map((column) => column.value?.(row)).filter((value) => typeof value === "string");
    const line = values.join(" ").toLowerCase();
    return words.every((word) => line.includes(word));
  });
}

/**
 * @template T
 * @param {T[]} rows
 * @param {Column<T>["value"]} sortKey
 * @param {number} sign
 */
function sorted(rows, sortKey, sign) {
  if (!sortKey) return rows;
  return rows
    .map((row) => ({ row, key: sortKey(row) ?? "" }))
    .sort(({ key: a }, { key: b }) => sign * (typeof a === "number" ? a - Number(b) : compareText(a, String(b))))
    .map(({ row }) => row);
}
