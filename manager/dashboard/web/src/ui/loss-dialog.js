// The dialog that asks before a loss.

import { h } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { question } from "../api/losses.js";
import { notice } from "./elements.js";
import { html } from "./html.js";

const TITLE = "This change causes a loss";

export const lossDialog = () => question && h(LossDialog, { key: question, ...question });

/** @param {NonNullable<typeof question>} props */
function LossDialog({ losses, answer }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => dialog.current?.showModal(), []);
  /** @param {Event} event */
  const accept = (event) => {
    event.preventDefault();
    answer(true);
  };
  return html`
    <dialog ref=${dialog} aria-label=${TITLE} onClose=${() => answer(false)}>
      <form onSubmit=${accept}>
        <h2>${TITLE}</h2>
        <p class="muted">Nothing has been changed yet.</p>
        ${losses.map(({ message = "" }) => notice("warn", message))}
        <div class="row actions">
          <button type="button" autofocus onClick=${() => answer(false)}>Cancel</button>
          <button class="primary danger">Accept the loss</button>
        </div>
      </form>
    </dialog>`;
}
