// Hooks for data that `Watch` does not deliver.

import { useEffect, useRef, useState } from "preact/hooks";
import { call, DISCONNECTED } from "./calls.js";
import { cluster } from "./cluster.js";
import { session } from "./session.js";

/**
 * @template T
 * @typedef {{data?: T, error?: api.ErrorDetails}} Query
 */

/** The interval at which nodes sample their usage. */
export const POLL_MS = 5000;
/** The pause between two calls of one query, however often its version changes. */
const PAUSE_MS = 250;

/**
 * Returns the latest response. Repeats the call, one at a time, when `version` changes, after a reconnect or an error,
 * and `every` so many milliseconds. A hidden tab makes no calls.
 * @template {api.Method} M
 * @param {M} method
 * @param {api.Requests[M]} request
 * @param {{version?: unknown, every?: number}} options
 * @returns {Query<api.Responses[M]>}
 */
export function useQuery(method, request, { version, every } = {}) {
  const key = JSON.stringify([method, request]);
  const [result, setResult] = useState(/** @type {Query<api.Responses[M]> & {key?: string}} */ ({}));
  const refresh = useRef(() => {});
  const isActive = session.state === "connected" && !document.hidden;

  useEffect(() => refresh.current(), [version]);
  useEffect(() => {
    if (!isActive) return;
    const stopped = new AbortController();
    const poll = async () => {
      while (!stopped.signal.aborted) {
        const due = Promise.withResolvers();
        refresh.current = () => due.resolve(undefined);
        let interval = every;
        try {
          setResult({ key, data: await call(method, request, stopped.signal) });
        } catch (error) {
          if (error !== DISCONNECTED) setResult({ key, error: /** @type {api.ErrorDetails} */ (error) });
          interval ??= POLL_MS;
        }
        const timer = interval && setTimeout(due.resolve, interval);
        await Promise.all([due.promise, new Promise((resolve) => setTimeout(resolve, PAUSE_MS))]);
        clearTimeout(timer);
      }
    };
    poll();
    return () => stopped.abort();
  }, [key, isActive]);

  return result.key === key ? result : {};
}

/** @param {api.GetUsageRequest} request */
export const useUsage = (request = { totalsOnly: true }) =>
  useQuery("Usage/GetUsage", request, { every: POLL_MS }).data;

export const useNodes = () => useQuery("Control/ListNodes", {}, { version: cluster.versions.nodes, every: POLL_MS });

export const useRoutes = () => useQuery("Routing/ListRoutes", {}, { every: POLL_MS });

export const useVolumes = () =>
  useQuery("Volumes/ListVolumes", {}, { version: cluster.versions.volumes, every: 6 * POLL_MS });

/** @param {api.Service} service */
export const useWhy = (service) =>
  useQuery("Control/ServiceWhy", { reference: service.id }, { version: cluster.versionOf(service), every: POLL_MS });

export const useProblems = () =>
  useQuery("Problems/ListProblems", {}, { version: cluster.versions.nodes, every: POLL_MS });
