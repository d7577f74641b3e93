// A terminal in one of a service's tasks. Leaving the tab ends its process.

import { h } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { fromBase64, toBase64 } from "../../api/base64.js";
import { stream } from "../../api/calls.js";
import { cluster } from "../../api/cluster.js";
import { capitalize, shortId } from "../../format.js";
import { status } from "../../model/status.js";
import { serviceHref } from "../../router.js";
import { commandBox, select } from "../../ui/controls.js";
import { card, emptyState, whenLoaded } from "../../ui/elements.js";
import { html } from "../../ui/html.js";
import { loadStyles, useLazy } from "../../ui/lazy.js";
import { hasProcess } from "../../ui/task-table.js";
import { taskOptions } from "./logs.js";

/** @typedef {{library: Awaited<ReturnType<typeof loadTerminal>>, task: string, program: string}} TerminalProps */

const PROGRAMS = ["sh", "bash", "zsh"];
const SCROLLBACK_LINES = 5000;
/** Pasted text is split, because a manager limits the size of a message. */
const CHUNK_BYTES = 16 * 1024;

const loadTerminal = () =>
  Promise.all([import("@xterm/xterm"), import("@xterm/addon-fit"), loadStyles("vendor/xterm/xterm.css")]);

/** @param {import("../service.js").TabProps} props */
export function Shell({ service, task: chosen }) {
  const [program, setProgram] = useState(PROGRAMS[0]);
  const [attempt, setAttempt] = useState(0);
  const loaded = useLazy(loadTerminal);
  const options = taskOptions(cluster.tasksOf(service).filter(hasProcess));
  // The default is chosen once, so that keystrokes never move to another task.
  const first = useRef("");
  first.current ||= options.at(0)?.[0] ?? "";
  const task = chosen || first.current;
  if (!task) return card("Shell", emptyState("No running task", "A shell needs a running container."));
  if (!options.some(([id]) => id === task)) options.push([task, `Not running · ${shortId(task)}`]);
  const terminal = whenLoaded(loaded, (library) =>
    h(TerminalView, { key: `${task} ${program} ${attempt}`, library, task, program }),
  );
  return [
    card("Shell", terminal, [
      select("Task", options, task, (id) => location.assign(serviceHref(service, "shell", id))),
      select(
        "Program",
        PROGRAMS.map((name) => [name, name]),
        program,
        setProgram,
      ),
      html`<button onClick=${() => setAttempt(attempt + 1)}>New shell</button>`,
    ]),
    commandBox(["exec", "-it", shortId(task), program]),
  ];
}

/** @param {TerminalProps} props */
function TerminalView(props) {
  const container = useRef(/** @type {HTMLElement | null} */ (null));
  const [{ tone, label }, setStatus] = useState(status("busy", "Starting…"));
  useEffect(() => {
    const element = /** @type {HTMLElement} */ (container.current);
    const [{ Terminal }, { FitAddon }] = props.library;
    const { fontFamily, color: foreground, backgroundColor: background } = getComputedStyle(element);
    const terminal = new Terminal({
      fontFamily,
      fontSize: 13,
      theme: { foreground, background },
      scrollback: SCROLLBACK_LINES,
      logLevel: "off",
      // A container's output must not open links.
      linkHandler: { activate() {} },
    });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    terminal.attachCustomKeyEventHandler((event) => !(event.shiftKey && event.key === "Tab"));
    terminal.open(element);
    fit.fit();
    terminal.focus();
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(element);
    const exec = startProcess(terminal, props, setStatus);
    return () => {
      exec.cancel();
      observer.disconnect();
      terminal.dispose();
    };
  }, []);
  return html`
    <div class="console shell"><div ref=${container} /></div>
    <footer class="row"><span class="key ${tone}" role="status">${label}</span></footer>`;
}

/**
 * @param {import("@xterm/xterm").Terminal} terminal
 * @param {TerminalProps} target
 * @param {(status: import("../../model/status.js").Status) => void} onStatus
 */
function startProcess(terminal, { task, program }, onStatus) {
  const size = () => ({ rows: terminal.rows, columns: terminal.cols });
  const options = { command: [program], env: { TERM: "xterm-256color" }, tty: true, stdin: true, size: size() };
  let ending = "The shell has ended";
  const exec = stream(
    "Exec/Run",
    { start: { task, options } },
    ({ started, stdout, stderr, exit }) => {
      if (started) onStatus(status("good", "Attached. Shift+Tab leaves the terminal."));
      if (exit) ending = [`Exited with code ${exit.code ?? 0}`, exit.message].filter(Boolean).join(": ");
      const output = stdout ?? stderr;
      return output && new Promise((resolve) => terminal.write(fromBase64(output), () => resolve(undefined)));
    },
    (error) => onStatus(status(error ? "bad" : "idle", capitalize(error?.message ?? ending))),
  );
  terminal.onResize(() => exec.send({ resize: size() }));
  terminal.onBinary((data) => exec.send({ stdin: btoa(data) }));
  terminal.onData((text) => {
    const bytes = new TextEncoder().encode(text);
    for (let start = 0; start < bytes.length; start += CHUNK_BYTES) {
      exec.send({ stdin: toBase64(bytes.subarray(start, start + CHUNK_BYTES)) });
    }
  });
  return exec;
}
