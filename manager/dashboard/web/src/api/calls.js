// Multiplexes calls and streams over the session's WebSocket.

import { confirmLosses, question } from "./losses.js";

/** @typedef {{id: number, message?: unknown, error?: api.ErrorDetails}} CallFrame */

/** The delay before an interrupted stream is opened again. */
const REOPEN_MS = 2000;

/** @type {api.ErrorDetails} */
export const DISCONNECTED = { code: "ERROR_CODE_UNAVAILABLE", message: "the connection to the manager was lost" };

/**
 * Errors that repeating the call does not resolve.
 * @type {api.ErrorDetails["code"][]}
 */
const PERMANENT = ["ERROR_CODE_INVALID", "ERROR_CODE_NOT_FOUND", "ERROR_CODE_FORBIDDEN", "ERROR_CODE_TOO_LARGE"];

/** @type {Map<number, {onMessage(message: unknown): unknown, onEnd(error?: api.ErrorDetails): void}>} */
const open = new Map();
/** @type {WebSocket | undefined} */
let socket;
let lastId = 0;

/**
 * Starts a call. If `onMessage` returns a promise, the message is acknowledged once it resolves, which slows the sender.
 * @template {api.Method} M
 * @param {M} method
 * @param {api.Requests[M]} request
 * @param {(message: api.Responses[M]) => unknown} onMessage
 * @param {(error?: api.ErrorDetails) => void} onEnd
 * @param {api.Finding[]} [accepted] The losses that the user has confirmed.
 */
export function stream(method, request, onMessage, onEnd, accepted) {
  const id = ++lastId;
  open.set(id, { onMessage, onEnd });
  if (socket) send(id, { call: method, message: request, accepted });
  else queueMicrotask(() => end(id, DISCONNECTED));
  return {
    /** @param {api.Requests[M]} message */
    send: (message) => send(id, { message }),
    cancel() {
      send(id, { cancel: true });
      open.delete(id);
    },
  };
}

/**
 * Returns the response, with the batches of a streamed list joined. Rejects with `api.ErrorDetails`.
 * If the leader refuses a write because of losses, the user is asked, and the write is sent again once they are confirmed.
 * @template {api.Method} M
 * @param {M} method
 * @param {api.Requests[M]} request
 * @param {AbortSignal} [signal] Cancels the call, whose promise then stays pending.
 * @returns {Promise<api.Responses[M]>}
 */
export async function call(method, request, signal) {
  /** @type {api.Finding[]} */
  const accepted = [];
  for (;;) {
    try {
      return await callOnce(method, request, accepted, signal);
    } catch (error) {
      const { findings = [] } = /** @type {api.ErrorDetails} */ (error);
      const losses = findings.filter(
        ({ level, code, subject }) =>
          level === "FINDING_LEVEL_LOSS" && !accepted.some((old) => old.code === code && old.subject === subject),
      );
      if (losses.length === 0 || !(await confirmLosses(losses))) throw error;
      accepted.push(...losses.map(({ code, subject }) => ({ code, subject })));
    }
  }
}

/**
 * @template {api.Method} M
 * @param {M} method
 * @param {api.Requests[M]} request
 * @param {api.Finding[]} accepted
 * @param {AbortSignal} [signal]
 * @returns {Promise<api.Responses[M]>}
 */
function callOnce(method, request, accepted, signal) {
  return new Promise((resolve, reject) => {
    /** @type {any} */
    const response = {};
    /** @param {object} batch */
    const merge = (batch) => {
      for (const [key, value] of Object.entries(batch)) {
        response[key] = Array.isArray(response[key]) ? response[key].concat(value) : value;
      }
    };
    /** @param {api.ErrorDetails} [error] */
    const onEnd = (error) => {
      signal?.removeEventListener("abort", cancel);
      if (error) reject(error);
      else resolve(response);
    };
    const { cancel } = stream(method, request, merge, onEnd, accepted);
    signal?.addEventListener("abort", cancel);
  });
}

/**
 * Keeps a stream open across interruptions, and returns a function that closes it.
 * @template {api.Method} M
 * @param {M} method
 * @param {() => api.Requests[M]} request Called for each attempt.
 * @param {(message: api.Responses[M]) => unknown} onMessage
 * @param {(error?: api.ErrorDetails) => void} onEnd Called after each attempt.
 */
export function follow(method, request, onMessage, onEnd) {
  let cancel = () => {};
  const start = () => {
    cancel = stream(method, request(), onMessage, (error) => {
      onEnd(error);
      if (PERMANENT.includes(error?.code)) return;
      const timer = setTimeout(start, REOPEN_MS);
      cancel = () => clearTimeout(timer);
    }).cancel;
  };
  start();
  return () => cancel();
}

/**
 * Fails the open calls, and makes later ones on `next`.
 * @param {WebSocket | undefined} next
 */
export function setSocket(next) {
  socket = next;
  // The next socket may be another user's.
  question?.answer(false);
  for (const id of Array.from(open.keys())) end(id, DISCONNECTED);
}

/** @param {CallFrame} frame */
export async function receive({ id, message, error }) {
  if (!message) return end(id, error);
  await open.get(id)?.onMessage(message);
  send(id, { ack: true });
}

/** @param {number} id @param {object} frame */
function send(id, frame) {
  if (open.has(id) && socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify({ id, ...frame }));
}

/** @param {number} id @param {api.ErrorDetails} [error] */
function end(id, error) {
  const handlers = open.get(id);
  open.delete(id);
  handlers?.onEnd(error);
}
