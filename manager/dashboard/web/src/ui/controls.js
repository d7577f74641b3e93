// Form controls, and the box that shows a command line.

import { useEffect, useState } from "preact/hooks";
import { commandLine } from "../format.js";
import { html, valueOf } from "./html.js";
import { icon, iconButton } from "./icons.js";
import { toast } from "./toasts.js";

/** The pause in typing after which a search is sent to the manager. */
const TYPING_MS = 300;

/** @param {string} label @param {string} value @param {(value: string) => void} onChange */
export const searchBox = (label, value, onChange) => html`
  <label class="search">
    ${icon("search")}
    <input type="search" aria-label=${label} placeholder=${label} value=${value} spellcheck=${false}
      onInput=${(/** @type {Event} */ event) => onChange(valueOf(event))} />
  </label>`;

/**
 * @param {string} label
 * @param {string[][]} options Values with their labels.
 * @param {string} value
 * @param {(value: string) => void} onChange
 */
export const select = (label, options, value, onChange) => html`
  <select aria-label=${label} value=${value} onChange=${(/** @type {Event} */ event) => onChange(valueOf(event))}>
    ${options.map(([key, text]) => html`<option key=${key} value=${key}>${text}</option>`)}
  </select>`;

/** @param {string} label @param {boolean} checked @param {(checked: boolean) => void} onChange */
export const checkbox = (label, checked, onChange) => html`
  <label class="check"><input type="checkbox" checked=${checked} onChange=${() => onChange(!checked)} />${label}</label>`;

/** @param {string[]} args */
export function commandBox(args) {
  const line = commandLine(args);
  const copy = () =>
    navigator.clipboard.writeText(line).then(
      () => toast("good", "Copied"),
      () => toast("warn", "The browser denied access to the clipboard."),
    );
  return html`<div class="command"><code>${line}</code>${navigator.clipboard && iconButton("copy", "Copy command", copy)}</div>`;
}

/**
 * Returns the text once it has stopped changing.
 * @param {string} text
 */
export function useDebounced(text) {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), TYPING_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return settled;
}
