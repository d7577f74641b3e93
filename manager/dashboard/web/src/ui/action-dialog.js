// Buttons for actions, and the dialog that shows an action's command line and asks for confirmation.

import { h } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { DISCONNECTED } from "../api/calls.js";
import { session } from "../api/session.js";
import { redraw } from "../redraw.js";
import { commandBox, select } from "./controls.js";
import { errorNotice, notice } from "./elements.js";
import { html, valueOf } from "./html.js";
import { toast } from "./toasts.js";

/** @import { Action, Field } from "../model/actions.js" */

/**
 * The dialog outlives its button, which a change of the cluster may remove.
 * @type {{action: Action} | undefined}
 */
let opened;

/** Counts the successful actions, so that a query can be repeated after each. */
export let appliedActions = 0;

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
  const fields = action.fields ?? [];
  const [values, setValues] = useState(fields.map((field) => field.value ?? field.options?.[0] ?? ""));
  const [isBusy, setBusy] = useState(action.plan !== undefined);
  const [planned, setPlanned] = useState(/** @type {string[]} */ ([]));
  const [error, setError] = useState(/** @type {api.ErrorDetails | undefined} */ (undefined));
  const title = `${action.label}: ${action.subject}`;
  const close = () => dialog.current?.close();
  useLayoutEffect(() => {
    dialog.current?.showModal();
    dialog.current?.querySelector("input")?.select();
    action
      .plan?.()
      .then(({ warnings = [] }) => setPlanned(warnings), setError)
      .finally(() => setBusy(false));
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
    action.run(...values).then(({ warnings = [] }) => {
      appliedActions++;
      toast("good", `Applied to ${action.subject}: ${action.label.toLowerCase()}`);
      for (const warning of warnings) toast("warn", warning);
      close();
    }, onFailure);
  };

  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${() => opened?.action === action && show()}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        <p class="muted">${action.description}</p>
        ${fields.map((field, index) => input(field, values[index], (value) => setValues((old) => old.with(index, value))))}
        <div class="field">Command line${commandBox(action.command(...values))}</div>
        ${planned.map((warning) => notice("warn", warning))}
        ${errorNotice(error)}
        <div class="row actions">
          <button type="button" autofocus onClick=${close}>${isBusy ? "Close" : "Cancel"}</button>
          <button class="primary ${action.style ?? ""}" disabled=${isBusy}>${isBusy ? "Working…" : action.label}</button>
        </div>
      </form>
    </dialog>`;
}

/** @param {Field} field @param {string} value @param {(value: string) => void} onChange */
function input({ label, type, max, options, optional }, value, onChange) {
  const onInput = (/** @type {Event} */ event) => onChange(valueOf(event));
  // A spelling service must not receive a secret.
  const common = { value, onInput, required: !optional, autofocus: true, autocomplete: "off", spellcheck: false };
  const text =
    type === "lines"
      ? html`<textarea rows="6" ...${common} />`
      : html`<input type=${type} min="0" max=${max} ...${common} />`;
  const choices = options?.map((option) => [option, option || "None"]);
  return html`<label class="field">${label}${choices ? select(label, choices, value, onChange) : text}</label>`;
}
