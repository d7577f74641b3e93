// Short messages about the results of actions. Warnings stay until they are dismissed.

import { redraw } from "../redraw.js";
import { prose } from "./elements.js";
import { html } from "./html.js";
import { icon, iconButton } from "./icons.js";

const MAX_TOASTS = 4;
const VISIBLE_MS = 4000;

/** @type {{tone: string, text: string, dismiss(): void}[]} */
let visible = [];

/** @param {"good" | "warn"} tone @param {string} text */
export function toast(tone, text) {
  const dismiss = () => {
    visible = visible.filter((item) => item.dismiss !== dismiss);
    redraw();
  };
  visible = [...visible, { tone, text, dismiss }].slice(-MAX_TOASTS);
  if (tone === "good") setTimeout(dismiss, VISIBLE_MS);
  redraw();
}

export function toasts() {
  const items = visible.map(
    ({ tone, text, dismiss }) => html`
      <div class="notice ${tone}">
        ${icon(tone === "good" ? "check" : "alert")}<p>${prose(text)}</p>${iconButton("close", "Dismiss", dismiss)}
      </div>`,
  );
  return html`<div class="toasts" aria-live="polite">${items}</div>`;
}
