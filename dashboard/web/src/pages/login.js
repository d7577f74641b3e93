// Explains how to get a login link.

import { hasStoredToken, session } from "../api/session.js";
import { commandBox } from "../ui/controls.js";
import { errorNotice } from "../ui/elements.js";
import { html } from "../ui/html.js";

export const loginPage = () => html`
  <main class="login card">
    <img src="logo.svg" alt="" />
    <h1>Log in to Shoal</h1>
    ${errorNotice(session.error && { message: session.error.message })}
    ${hasStoredToken() && html`<button class="primary" onClick=${() => location.reload()}>Continue your session</button>`}
    <p class="muted">Each login link works once. This command opens a new one:</p>
    ${commandBox(["dashboard"])}
    <p class="muted">Without the CLI, ask an administrator to send you one:</p>
    ${commandBox(["user", "invite", "NAME"])}
  </main>`;
