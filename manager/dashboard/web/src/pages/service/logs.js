// The logs of all replicas, or of one task. The nodes do the searching.

import { h } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { cluster } from "../../api/cluster.js";
import { compareText, dateTime, shortId } from "../../format.js";
import { downloadLog } from "../../model/log-download.js";
import { followLog, MAX_LINES } from "../../model/log-tail.js";
import { taskName, taskStatus } from "../../model/status.js";
import { serviceHref } from "../../router.js";
import { checkbox, commandBox, searchBox, select, useDebounced } from "../../ui/controls.js";
import { card, emptyState, errorNotice, notice } from "../../ui/elements.js";
import { html } from "../../ui/html.js";

/** @import { Line, Tail } from "../../model/log-tail.js" */

/** While following, only this many lines are rendered, which keeps a busy log cheap. */
const FOLLOWED_LINES = 150;
/** Within this distance from the end, the view follows. */
const END_PIXELS = 8;
/** A line with more matches than this is not highlighted. */
const MAX_MARKS = 20;

/** @param {import("../service.js").TabProps} props */
export function Logs({ service, task = "" }) {
  const [text, setText] = useState("");
  const [isRegex, setRegex] = useState(false);
  const search = useDebounced(text);
  const literal = isRegex ? "" : search.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");
  const grep = literal ? `(?i)${literal}` : search;
  const options = [["", "All tasks"], ...taskOptions(cluster.tasksOf(service).filter(({ node }) => node))];
  return [
    card("Logs", h(LogView, { key: `${task} ${grep}`, service, task, grep, literal }), [
      select("Task", options, task, (id) => location.assign(serviceHref(service, "logs", id))),
      searchBox("Search", text, setText),
      checkbox("Regular expression", isRegex, setRegex),
      html`<button onClick=${() => downloadLog(service, task, grep)}>Download</button>`,
    ]),
    commandBox(["service", "logs", "--follow", ...(grep ? [`--grep=${grep}`] : []), task || service.spec.name]),
  ];
}

/** @param {api.Task[]} tasks */
export function taskOptions(tasks) {
  return tasks
    .map((task) => [task.id, `${taskName(task)} · ${taskStatus(task).label} · ${shortId(task.id)}`])
    .sort((a, b) => compareText(a[1], b[1]));
}

/** @param {{service: api.Service, task: string, grep: string, literal: string}} props */
function LogView({ service, task, grep, literal }) {
  const [tail, setTail] = useState(/** @type {Tail} */ ({ lines: [], notices: [] }));
  const [frozen, setFrozen] = useState(/** @type {Line[] | undefined} */ (undefined));
  const view = useRef(/** @type {HTMLElement | null} */ (null));
  const fromEnd = useRef(0);
  useEffect(() => {
    const perTask = Math.ceil(MAX_LINES / (task ? 1 : cluster.tasksOf(service).length || 1));
    const options = { follow: true, tail: String(perTask), grep: grep || undefined };
    return followLog(service, task ? { task, options } : { service: service.id, options }, setTail);
  }, []);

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
      ${rows.length > 0 ? rows : emptyState(grep ? "No matching lines yet" : "No lines yet", "New lines appear here.")}
    </div>
    <footer class="row">
      <span class="key ${frozen ? "idle" : "good"}">${frozen ? "Paused" : "Following. Scroll up to pause."}</span>
      ${frozen && html`<button onClick=${() => setFrozen(undefined)}>Follow</button>`}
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
  const time = dateTime(wall);
  return html`
    <div key=${key} class=${isStderr ? "line stderr" : "line"}>
      <time title=${time}>${time.slice(11)}</time>
      <span class="source" style=${{ "--hue": String(hue) }}>${source}</span>
      <span>${content}</span>
    </div>`;
}
