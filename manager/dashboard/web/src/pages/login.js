// Asks for a token, and explains how to get a login link.

import { hasStoredToken, logIn, session } from "../api/session.js";
import { commandBox } from "../ui/controls.js";
import { errorNotice } from "../ui/elements.js";
import { html } from "../ui/html.js";

/** @param {SubmitEvent} event */
function submit(event) {
  event.preventDefault();
  logIn(String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get("token")));
}

export const loginPage = () => html`
  <main class="login card">
    <img src="logo.svg" alt="" />
    <h1>Log in to Shoal</h1>
    ${errorNotice(session.error && { message: session.error.message })}
    ${hasStoredToken() && html`<button class="primary" onClick=${() => location.reload()}>Continue your session</button>`}
    <form class="field" onSubmit=${submit}>
      <label class="field">Token<input name="token" type="password" required maxlength="500" autocomplete="current-password" /></label>
      <button class="primary">Log in</button>
    </form>
    <p class="muted">Each login link works once. This command opens a new one:</p>
    ${commandBox(["dashboard"])}
    <p class="muted">Without the CLI, ask an administrator for a token or a link:</p>
    ${commandBox(["user", "invite", "NAME"])}
  </main>`;
