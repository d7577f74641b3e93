// Logs in, and keeps a WebSocket to a manager open.

import { redraw } from "../redraw.js";
import { call, receive, setSocket } from "./calls.js";
import { forgetCluster, watchCluster } from "./cluster.js";
import { watchVerdicts } from "./verdicts.js";

/** Unlike a cookie, local storage is not shared with the other ports of a host. */
const TOKEN_KEY = "shoal.token";
/** A manager pings every two seconds. After three missed pings it counts as lost. */
const SILENCE_MS = 7000;
/** Logging in may have to wait for a failover and an election. */
const LOGIN_MS = 30_000;
const MIN_BACKOFF_MS = 250;
const MAX_BACKOFF_MS = 5000;

export const session = {
  /** @type {"connecting" | "connected" | "reconnecting" | "logged-out"} */
  state: "connecting",
  /**
   * Why the last connection or login failed.
   * @type {api.ErrorDetails | undefined}
   */
  error: undefined,
  /** @type {api.WhoAmIResponse | undefined} */
  user: undefined,
  /** @type {api.VersionResponse | undefined} */
  manager: undefined,
};

export const isAdmin = () => session.user?.rights?.role === "USER_ROLE_ADMIN";
export const canOperate = () => isAdmin() || session.user?.rights?.role === "USER_ROLE_OPERATOR";
export const hasStoredToken = () => localStorage.getItem(TOKEN_KEY) !== null;

const codeInAddress = () => /^#code=(.+)/.exec(location.hash)?.[1];

let code = codeInAddress();
let token = code ? null : localStorage.getItem(TOKEN_KEY);
/** Whether `token` was typed, and has yet to be exchanged for a session. */
let isTyped = false;
let backoff = MIN_BACKOFF_MS;
let disconnect = () => {};

if (code) history.replaceState(null, "", "#/");
addEventListener("hashchange", () => codeInAddress() && location.reload());

export function connect() {
  if (!code && !token) return endSession();
  const socket = new WebSocket(`${location.origin.replace("http", "ws")}/ws`);
  const closed = new AbortController();
  const options = { signal: closed.signal };
  let watchdog = setTimeout(reconnect, LOGIN_MS);
  disconnect = () => {
    closed.abort();
    clearTimeout(watchdog);
    socket.close();
    setSocket(undefined);
  };
  /** @param {MessageEvent<string>} event */
  const onMessage = ({ data }) => {
    clearTimeout(watchdog);
    watchdog = setTimeout(reconnect, SILENCE_MS);
    const frame = JSON.parse(data);
    if (frame.id) receive(frame);
    else if (frame.ready) start(socket, frame.ready.token, closed.signal);
    else if (frame.error?.code === "ERROR_CODE_UNAUTHENTICATED") endSession(frame.error);
    else if (frame.error) reconnect(frame.error);
  };
  socket.addEventListener("open", () => socket.send(JSON.stringify(code ? { code } : { token })), options);
  socket.addEventListener("message", onMessage, options);
  socket.addEventListener("close", () => reconnect(), options);
}

/**
 * Opens a session with a user's token, which the browser does not keep.
 * @param {string} text
 */
export function logIn(text) {
  [token, isTyped] = [text.trim(), true];
  setState("connecting");
  connect();
}

export async function logOut() {
  // The revocation may close the socket before the response arrives. The token is discarded in any case.
  await call("Users/Logout", {}).catch(() => {});
  endSession();
}

/** @param {WebSocket} socket @param {string | undefined} issued @param {AbortSignal} closed */
async function start(socket, issued, closed) {
  if (issued) {
    [code, token] = [undefined, issued];
    localStorage.setItem(TOKEN_KEY, issued);
  }
  setSocket(socket);
  if (isTyped) {
    return call("Users/CreateLoginCode", {}, closed).then((login) => {
      [code, token, isTyped] = [login.token, null, false];
      disconnect();
      connect();
    }, endSession);
  }
  const identities = Promise.all([call("Users/WhoAmI", {}, closed), call("Control/Version", {}, closed)]);
  closed.addEventListener("abort", watchCluster());
  watchVerdicts(closed);
  try {
    [session.user, session.manager] = await identities;
    backoff = MIN_BACKOFF_MS;
    setState("connected");
  } catch (error) {
    reconnect(/** @type {api.ErrorDetails} */ (error));
  }
}

/** @param {api.ErrorDetails} [error] */
function reconnect(error) {
  disconnect();
  const timer = setTimeout(connect, backoff);
  disconnect = () => clearTimeout(timer);
  backoff = Math.min(backoff * 2, MAX_BACKOFF_MS);
  setState("reconnecting", error);
}

/** @param {api.ErrorDetails} [error] */
function endSession(error) {
  disconnect();
  // Another tab may have stored a newer token.
  if (localStorage.getItem(TOKEN_KEY) === token) localStorage.removeItem(TOKEN_KEY);
  [code, token, session.user] = [undefined, null, undefined];
  forgetCluster();
  setState("logged-out", error);
}

/** @param {typeof session.state} state @param {api.ErrorDetails} [error] */
function setState(state, error) {
  Object.assign(session, { state, error });
  redraw();
}
