// Follows a log, and keeps its newest lines in the order of their times.

import { fromBase64 } from "../api/base64.js";
import { DISCONNECTED, follow, stream } from "../api/calls.js";
import { slotName } from "./status.js";

/** Together, these two limit the memory of a log. */
export const MAX_LINES = 2000;
const MAX_LINE_BYTES = 8192;
const MAX_NOTICES = 3;
/** The interval at which new lines are shown. After MAX_LINES in one interval, the sender has to wait. */
const FLUSH_MS = 100;

/** A terminal's escape sequences: CSI, OSC and the short ones. */
// oxlint-disable-next-line no-control-regex
const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])/g;
const decoder = new TextDecoder();

/** @typedef {{key: number, wall: string, source: string, text: string, isStderr: boolean}} Line */
/** @typedef {{lines: Line[], notices: string[], error?: api.ErrorDetails}} Tail */

/**
 * Names the origin of a batch. Among several services, it has the service's name.
 * @param {api.TaskLines} batch @param {boolean} hasService
 */
export function sourceOf({ slot, serviceName, nodeName }, hasService) {
  const task = [hasService && serviceName, slot?.replica && slotName(slot)].filter(Boolean).join(".");
  return task ? `${task}@${nodeName}` : `${nodeName}`;
}

/**
 * Returns a function that stops following. A request with an end in time is read once.
 * @param {api.LogsRequest[]} requests
 * @param {(tail: Tail) => void} onChange
 */
export function followLog(requests, onChange) {
  /** @type {Tail} */
  const tail = { lines: [], notices: [] };
  /** @type {Map<string, api.LogCursor>} */
  const cursors = new Map();
  /** @type {Line[]} */
  let pending = [];
  let flushed = Promise.withResolvers();
  let [lastKey, isDirty] = [0, false];

  /** @param {api.LogsResponse} response */
  const onMessage = ({ lines: batch, notice }) => {
    [isDirty, tail.error] = [true, undefined];
    if (notice?.message)
      tail.notices = [...new Set([...tail.notices, `Node ${notice.node}: ${notice.message}`])].slice(-MAX_NOTICES);
    if (!batch) return;
    if (batch.cursor) cursors.set(batch.task, batch.cursor);
    const source = sourceOf(batch, requests.length > 1);
    for (const { wall = "0", data, stdio } of batch.lines?.slice(-MAX_LINES) ?? []) {
      pending.push({ key: ++lastKey, wall, source, text: decode(data), isStderr: stdio === "STDIO_STDERR" });
    }
    return pending.length >= MAX_LINES ? flushed.promise : undefined;
  };

  const flush = () => {
    if (!isDirty) return;
    if (pending.length > 0) {
      tail.lines = [...tail.lines, ...pending].sort((a, b) => Number(a.wall) - Number(b.wall)).slice(-MAX_LINES);
    }
    onChange({ ...tail });
    flushed.resolve(undefined);
    [pending, flushed, isDirty] = [[], Promise.withResolvers(), false];
  };

  const timer = setInterval(flush, FLUSH_MS);
  /** @param {api.ErrorDetails} [error] */
  const onEnd = (error) => {
    [isDirty, tail.error] = [true, error === DISCONNECTED ? undefined : error];
  };
  const stops = requests.map((request) => {
    const next = () => ({ ...request, includeRemoved: true, cursors: Object.fromEntries(cursors) });
    return request.options?.until
      ? stream("Logs/Stream", next(), onMessage, onEnd).cancel
      : follow("Logs/Stream", next, onMessage, onEnd);
  });
  return () => {
    clearInterval(timer);
    stops.forEach((stop) => stop());
  };
}

/** @param {string | undefined} data */
function decode(data) {
  const bytes = fromBase64(data);
  const text = decoder.decode(bytes.subarray(0, MAX_LINE_BYTES)).replace(ESCAPES, "").trimEnd();
  return bytes.length > MAX_LINE_BYTES ? `${text}…` : text;
}
