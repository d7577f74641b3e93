// Loads modules and style sheets when they are first needed.

import { useEffect, useState } from "preact/hooks";

/** @type {Map<() => Promise<unknown>, unknown>} */
const loaded = new Map();

/**
 * @template T
 * @param {() => Promise<T>} load A function that keeps its identity.
 * @returns {import("../api/queries.js").Query<T>}
 */
export function useLazy(load) {
  const [error, setError] = useState(/** @type {api.ErrorDetails | undefined} */ (undefined));
  const [, refresh] = useState({});
  useEffect(() => {
    if (loaded.has(load)) return;
    load().then(
      (value) => {
        loaded.set(load, value);
        refresh({});
      },
      () => setError({ message: "a part of the dashboard could not be loaded", hint: "Reload the page." }),
    );
  }, [load]);
  return { data: /** @type {T | undefined} */ (loaded.get(load)), error };
}

/** @param {string} href */
export function loadStyles(href) {
  return new Promise((onload, onerror) => {
    document.head.prepend(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload, onerror }));
  });
}
