// The logs of a stack, a service or one task. The nodes do the searching.

import { h } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { cluster } from "../../api/cluster.js";
import { verdictOf } from "../../api/verdicts.js";
import { compareText, dateTime, millis, shortId, wallBefore } from "../../format.js";
import { downloadLog } from "../../model/log-download.js";
import { followLog, MAX_LINES } from "../../model/log-tail.js";
import { taskName } from "../../model/status.js";
import { serviceHref } from "../../router.js";
import { checkbox, commandBox, searchBox, select, useDebounced } from "../../ui/controls.js";
import { card, emptyState, errorNotice, notice } from "../../ui/elements.js";
import { html } from "../../ui/html.js";
import { RANGES } from "../timeline.js";

/** @import { Line, Tail } from "../../model/log-tail.js" */

/** While following, only this many lines are rendered, which keeps a busy log cheap. */
const FOLLOWED_LINES = 150;
/** Within this distance from the end, the view follows. */
const END_PIXELS = 8;
/** A line with more matches than this is not highlighted. */
const MAX_MARKS = 20;

/** Each service takes one of the session's 64 calls, and another during a download. */
const MAX_SERVICES = 24;
/** The time before and after a moment that the timeline links to. */
const MOMENT_MS = [300_000, 5000];
const CONTEXTS = [
  ["0", "Only matches"],
  ["3", "3 lines around"],
  ["10", "10 lines around"],
];

/**
 * The last part of the address is a task's ID, or `@` and a wall time.
 * @param {import("../service.js").TabProps} props
 */
export function Logs({ service, task: place = "" }) {
  const task = place.startsWith("@") ? "" : place;
  const options = [["", "All tasks"], ...taskOptions(cluster.tasksOf(service).filter(({ node }) => node))];
  return h(LogCard, {
    key: place,
    command: ["service", "logs", task || service.spec.name],
    sources: [task ? { task } : { service: service.id }],
    tasks: task ? 1 : cluster.tasksOf(service).length,
    place,
    tools: select("Task", options, task, (id) => location.assign(serviceHref(service, "logs", id))),
  });
}

/** @param {{name: string, services: api.Service[], place?: string}} props */
export function StackLogs({ name, services, place = "" }) {
  const shown = services.slice(0, MAX_SERVICES);
  return [
    shown.length < services.length && notice("warn", `Only the first ${MAX_SERVICES} services are shown.`),
    h(LogCard, {
      command: ["stack", "logs", name],
      sources: shown.map(({ id }) => ({ service: id })),
      tasks: shown.flatMap((service) => cluster.tasksOf(service)).length,
      place,
    }),
  ];
}

/**
 * @typedef {object} LogCardProps
 * @property {string[]} command The command's two words and its argument.
 * @property {api.LogsRequest[]} sources
 * @property {number} tasks
 * @property {string} place
 * @property {import("preact").ComponentChildren} [tools]
 */

/** @param {LogCardProps} props */
function LogCard({ command: [group, verb, name], sources, tasks, place, tools }) {
  const moment = /^@\d{1,19}$/.test(place) ? place : "";
  const [text, setText] = useState("");
  const [isRegex, setRegex] = useState(false);
  const [range, setRange] = useState(moment);
  const [context, setContext] = useState("0");
  const search = useDebounced(text);
  const literal = isRegex ? "" : search.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");
  const grep = literal ? `(?i)${literal}` : search;
  const { since, until } = useMemo(() => bounds(range), [range]);
  const filter = { grep: grep || undefined, context: Number(context), since, until };
  /** @param {api.LogOptions} more */
  const requests = (more) => sources.map((source) => ({ ...source, options: { ...filter, ...more } }));
  const shown = requests({ follow: !until, tail: String(Math.ceil(MAX_LINES / (tasks || 1))) });
  const ranges = [["", "Newest lines"], ...(moment ? [[moment, `Until ${dateTime(moment.slice(1))}`]] : []), ...RANGES];
  const flags = [
    until ? `--until=${new Date(millis(until)).toISOString()}` : "--follow",
    since && `--since=${new Date(millis(since)).toISOString()}`,
    grep && `--grep=${grep}`,
    grep && context !== "0" && `--around=${context}`,
  ];
  return [
    card("Logs", h(LogView, { key: JSON.stringify([sources, filter]), requests: shown, literal }), [
      tools,
      select("Time range", ranges, range, setRange),
      searchBox("Search", text, setText),
      checkbox("Regular expression", isRegex, setRegex),
      grep && select("Context", CONTEXTS, context, setContext),
      html`<button onClick=${() => downloadLog(name, requests({}))}>Download</button>`,
    ]),
    commandBox([group, verb, ...flags.filter(Boolean).map(String), name]),
  ];
}

/** @param {string} range A number of seconds, `@` and a wall time, or nothing. */
function bounds(range) {
  if (!range.startsWith("@")) return { since: range ? wallBefore(Number(range)) : undefined };
  const time = Math.round(millis(range.slice(1)));
  return { since: `${time - MOMENT_MS[0]}000000`, until: `${time + MOMENT_MS[1]}000000` };
}

/** @param {api.Task[]} tasks */
export function taskOptions(tasks) {
  return tasks
    .map((task) => [task.id, `${taskName(task)} · ${verdictOf(task).label} · ${shortId(task.id)}`])
    .sort((a, b) => compareText(a[1], b[1]));
}

/** @param {{requests: api.LogsRequest[], literal: string}} props */
function LogView({ requests, literal }) {
  const { grep, until } = requests[0]?.options ?? {};
  const [tail, setTail] = useState(/** @type {Tail} */ ({ lines: [], notices: [] }));
  const [frozen, setFrozen] = useState(/** @type {Line[] | undefined} */ (undefined));
  const view = useRef(/** @type {HTMLElement | null} */ (null));
  const fromEnd = useRef(0);
  useEffect(() => followLog(requests, setTail), []);

  const rows = useMemo(
    () => (frozen ?? tail.lines.slice(-FOLLOWED_LINES)).map((line) => logLine(line, literal)),
    [frozen, frozen ?? tail.lines],
  );
  useLayoutEffect(() => {
    const element = /** @type {HTMLElement} */ (view.current);
    element.scrollTop = element.scrollHeight - element.clientHeight - (frozen ? fromEnd.current : 0);
  }, [rows]);
  const onScroll = () => {
    const { scrollHeight, clientHeight, scrollTop } = /** @type {HTMLElement} */ (view.current);
    fromEnd.current = scrollHeight - clientHeight - scrollTop;
    setFrozen(fromEnd.current > END_PIXELS ? (frozen ?? tail.lines) : undefined);
  };

  const sourceWidth = Math.max(0, ...(frozen ?? tail.lines).map((line) => line.source.length));
  return html`
    ${errorNotice(tail.error)}
    ${tail.notices.map((text) => notice("warn", text))}
    <div class="console log" ref=${view} role="log" aria-live="off" tabindex="0" onScroll=${onScroll}
      style=${{ "--source-width": `${sourceWidth}ch` }}>
      ${rows.length > 0 ? rows : emptyState(grep ? "No matching lines" : "No lines", until ? "" : "New lines appear here.")}
    </div>
    <footer class="row">
      <span class="key ${frozen || until ? "idle" : "good"}">${until ? "The range has ended." : frozen ? "Paused" : "Following. Scroll up to pause."}</span>
      ${frozen && !until && html`<button onClick=${() => setFrozen(undefined)}>Follow</button>`}
      ${tail.lines.length >= MAX_LINES && html`<span class="muted">The newest ${MAX_LINES} lines are shown.</span>`}
    </footer>`;
}

/** @param {Line} line @param {string} literal The escaped text to highlight. */
function logLine({ key, wall, source, text, isStderr }, literal) {
  const hue = [...source].reduce((sum, letter) => sum + letter.charCodeAt(0) * 137, 0) % 360;
  const parts = literal ? text.split(new RegExp(`(${literal})`, "i")) : [text];
  const content =
    parts.length > 2 * MAX_MARKS + 1
      ? text
      : parts.map((part, index) => (index % 2 ? html`<mark>${part}</mark>` : part));
  return html`
    <div key=${key} class=${isStderr ? "line stderr" : "line"}>
      <time>${dateTime(wall)}</time>
      <span class="source" style=${{ "--hue": String(hue) }}>${source}</span>
      <span>${content}</span>
    </div>`;
}
