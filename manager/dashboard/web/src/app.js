// The frame around every page: navigation, the state of the connection, and the choice of the page.

import { h, render } from "preact";
import { useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { cluster } from "./api/cluster.js";
import { isAdmin, logOut, session } from "./api/session.js";
import { enumLabel } from "./format.js";
import { loginPage } from "./pages/login.js";
import { Overview } from "./pages/overview.js";
import { onRedraw, redraw } from "./redraw.js";
import { currentPath, href } from "./router.js";
import { actionDialog } from "./ui/action-dialog.js";
import { errorNotice, loading, notFound, notice, whenLoaded } from "./ui/elements.js";
import { html } from "./ui/html.js";
import { icon, iconButton } from "./ui/icons.js";
import { useLazy } from "./ui/lazy.js";
import { lossDialog } from "./ui/loss-dialog.js";
import { toggleTheme } from "./ui/theme.js";
import { toasts } from "./ui/toasts.js";

/** How often relative times are updated. */
const CLOCK_MS = 5000;

/** @type {{id: import("./ui/icons.js").IconName, title: string, heading?: string, adminOnly?: boolean}[]} */
const SECTIONS = [
  { id: "overview", title: "Overview" },
  { id: "stacks", title: "Stacks", heading: "Workloads" },
  { id: "services", title: "Services" },
  { id: "jobs", title: "Jobs" },
  { id: "routes", title: "Routes" },
  { id: "secrets", title: "Secrets" },
  { id: "configs", title: "Configs" },
  { id: "nodes", title: "Nodes", heading: "Cluster" },
  { id: "volumes", title: "Volumes" },
  { id: "events", title: "Events" },
  { id: "users", title: "Users", heading: "Access", adminOnly: true },
  { id: "audit", title: "Audit log", adminOnly: true },
];

const loadPages = () => import("./pages.js");

/** @param {HTMLElement} root */
export function mount(root) {
  onRedraw(() => render([session.state === "logged-out" ? loginPage() : h(Frame, {}), toasts()], root));
  addEventListener("hashchange", redraw);
  addEventListener("visibilitychange", redraw);
  addEventListener("keydown", focusSearch);
  setInterval(redraw, CLOCK_MS);
}

function Frame() {
  const [id, ...rest] = currentPath();
  const sections = SECTIONS.filter(({ adminOnly }) => !adminOnly || isAdmin());
  const section = sections.find((item) => item.id === (id || "overview"));
  const key = `${id}/${rest[0]}`;
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [key]);
  useLayoutEffect(() => {
    document.title = `${main.current?.querySelector("h1")?.textContent ?? section?.title ?? "Dashboard"} · Shoal`;
  });

  const links = sections.map(
    (item) => html`
      ${item.heading && html`<span class="heading">${item.heading}</span>`}
      <a href=${href(item.id)} aria-current=${item === section && "page"}>${icon(item.id)}${item.title}</a>`,
  );
  const page = section ? h(Page, { key, section: section.id, rest }) : notFound("page", id);
  return html`
    <button class="skip" onClick=${() => main.current?.focus()}>Skip to content</button>
    <aside class=${isMenuOpen ? "open" : ""}>
      <header>
        <a class="brand" href="#/"><img src="logo.svg" alt="" />Shoal</a>
        <button class="quiet" aria-label="Menu" aria-expanded=${isMenuOpen} onClick=${() => setMenuOpen(!isMenuOpen)}>
          ${icon(isMenuOpen ? "close" : "menu")}
        </button>
      </header>
      <nav aria-label="Sections" onClick=${() => setMenuOpen(false)}>${links}</nav>
      ${account()}
    </aside>
    <main ref=${main} tabindex="-1">
      <div class="banner">${connectionNotice()}</div>
      ${cluster.isLoaded && session.user ? page : loading("Loading the cluster…")}
    </main>
    ${actionDialog()}
    ${lossDialog()}`;
}

/**
 * The other pages load once the overview is shown, so that they work during an outage too.
 * @param {{section: string, rest: string[]}} props
 */
function Page({ section, rest }) {
  const pages = useLazy(loadPages);
  const [error] = useErrorBoundary((cause) => console.error(cause));
  if (error) return errorNotice({ message: `this page failed: ${error}`, hint: "Reload the page." });
  return section === "overview" ? h(Overview, {}) : whenLoaded(pages, ({ page }) => page(section, rest));
}

function connectionNotice() {
  if (session.state !== "reconnecting") return errorNotice(cluster.error);
  const reason = session.error ? `: ${session.error.message}` : "";
  const text = `The connection to the manager was lost${reason}. This page may be out of date. Reconnecting…`;
  const isTunnel = ["127.0.0.1", "localhost"].includes(location.hostname);
  return notice("bad", isTunnel ? `${text}\nCheck that \`shoal dashboard\` is still running.` : text);
}

function account() {
  const { state, user, manager } = session;
  const isLive = state === "connected" && cluster.isLoaded;
  return html`
    <footer>
      <span class="key ${isLive ? "good" : "warn"}" title=${manager && `Shoal ${manager.version}`}>
        ${isLive ? `Connected to ${cluster.nodeName(manager?.nodeId)}` : "Connecting…"}
      </span>
      <div class="account">
        <div><strong>${user?.name}</strong><span class="muted">${enumLabel(user?.rights?.role)}</span></div>
        ${iconButton("theme", "Switch between light and dark", toggleTheme)}
        ${iconButton("logout", "Log out", logOut)}
      </div>
    </footer>`;
}

/** @param {KeyboardEvent} event */
function focusSearch(event) {
  const search = document.querySelector("input[type=search]");
  const isTyping = document.activeElement?.matches("input, textarea, select");
  if (event.key !== "/" || isTyping || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
}
