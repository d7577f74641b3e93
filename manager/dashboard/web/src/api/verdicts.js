// The manager's verdicts on services, stacks, nodes and tasks. The dashboard makes none of its own.

import { redraw } from "../redraw.js";
import { call } from "./calls.js";

/** @typedef {import("../model/status.js").Status & {running: number, desired: number}} Health */

/** Some verdicts change with time alone, such as the end of a crash loop. */
const MAX_AGE_MS = 5000;
/** The least pause between two calls, and its multiple of the time that a call took, which spares a large cluster. */
const PAUSE_MS = 100;
const PAUSE_FACTOR = 4;

/** @type {Map<string, api.Verdict | undefined>} */
let verdicts = new Map();
let changed = Promise.withResolvers();

/** @param {{id: string}} object */
export const verdictOf = ({ id }) => toHealth(verdicts.get(id));

/** @param {api.Verdict} verdict @returns {Health} */
export function toHealth({ tone = "idle", label = "…", running = 0, desired = 0 } = {}) {
  return { tone: /** @type {Health["tone"]} */ (tone), label, running, desired };
}

export const refreshVerdicts = () => changed.resolve(undefined);

/**
 * Keeps the verdicts current until the signal aborts.
 * @param {AbortSignal} signal
 */
export async function watchVerdicts(signal) {
  while (!signal.aborted) {
    const start = performance.now();
    changed = Promise.withResolvers();
    // The banner shows why the cluster's state is out of date.
    const response = document.hidden ? undefined : await call("Problems/ListVerdicts", {}, signal).catch(() => {});
    if (response) verdicts = new Map(Object.entries(response.verdicts ?? {}));
    for (const { verdict, tasks = [] } of response?.tasks ?? []) for (const id of tasks) verdicts.set(id, verdict);
    redraw();
    const pause = Math.min(MAX_AGE_MS, Math.max(PAUSE_MS, PAUSE_FACTOR * (performance.now() - start)));
    await sleep(pause);
    await Promise.race([changed.promise, sleep(MAX_AGE_MS - pause)]);
  }
}

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
