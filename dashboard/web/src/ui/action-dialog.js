// Buttons for actions, and the dialog that shows an action's command line and asks for confirmation.

import { h } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { DISCONNECTED } from "../api/calls.js";
import { session } from "../api/session.js";
import { redraw } from "../redraw.js";
import { commandBox } from "./controls.js";
import { errorNotice } from "./elements.js";
import { html, valueOf } from "./html.js";
import { toast } from "./toasts.js";

/** @import { Action } from "../model/actions.js" */

/** As in core/src/limits.rs. */
const MAX_REPLICAS = 100_000;

/**
 * The dialog outlives its button, which a change of the cluster may remove.
 * @type {{action: Action} | undefined}
 */
let opened;

/** @param {Action} [action] */
function show(action) {
  opened = action && { action };
  redraw();
}

addEventListener("hashchange", () => show());

/** @param {Action[]} actions */
export function actionButtons(actions) {
  const buttons = actions.map(
    (action) => html`
      <button key=${action.label} class=${action.style} disabled=${session.state !== "connected"}
        onClick=${() => show(action)}>${action.label}</button>`,
  );
  return html`<div class="row actions">${buttons}</div>`;
}

export const actionDialog = () => opened && h(ActionDialog, { key: opened, ...opened });

/** @param {{action: Action}} props */
function ActionDialog({ action }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [replicas, setReplicas] = useState(String(action.replicas));
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {api.ErrorDetails | undefined} */ (undefined));
  const title = `${action.label}: ${action.subject}`;
  const close = () => dialog.current?.close();
  useLayoutEffect(() => {
    dialog.current?.showModal();
    dialog.current?.querySelector("input")?.select();
  }, []);

  /** @param {api.ErrorDetails} failure */
  const onFailure = (failure) => {
    setBusy(false);
    setError(
      failure === DISCONNECTED
        ? { ...failure, hint: "The change may have been applied. Check before you repeat it." }
        : failure,
    );
    if (!dialog.current?.open) toast("warn", `${title}: ${failure.message}`);
  };
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    setBusy(true);
    action.run(Number(replicas)).then(({ warnings = [] }) => {
      toast("good", `Applied to ${action.subject}: ${action.label.toLowerCase()}`);
      for (const warning of warnings) toast("warn", warning);
      close();
    }, onFailure);
  };

  const input = html`
    <label class="field">
      Replicas
      <input type="number" required autofocus min="0" max=${MAX_REPLICAS} value=${replicas}
        onInput=${(/** @type {Event} */ event) => setReplicas(valueOf(event))} />
    </label>`;
  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${() => opened?.action === action && show()}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        <p class="muted">${action.description}</p>
        ${action.replicas !== undefined && input}
        <div class="field">Command line${commandBox(action.command(Number(replicas)))}</div>
        ${errorNotice(error)}
        <div class="row actions">
          <button type="button" autofocus onClick=${close}>${isBusy ? "Close" : "Cancel"}</button>
          <button class="primary ${action.style ?? ""}" disabled=${isBusy}>${action.label}</button>
        </div>
      </form>
    </dialog>`;
}
