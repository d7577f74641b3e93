// Line icons on a grid of 24 by 24.

import { html } from "./html.js";

const CIRCLE = "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0";

const PATHS = {
  overview: "M4 4h6v9H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 17h6v3H4z",
  stacks: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  services: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  jobs: `${CIRCLE}M12 7v5l3 2`,
  routes: `${CIRCLE}h18M12 3q-8 9 0 18 8-9 0-18`,
  secrets: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  configs: "M4 7h16M4 17h16M9 4v6M15 14v6",
  nodes: "M3 4h18v6H3zM3 14h18v6H3zM7 7h1M7 17h1",
  volumes: "M4 6a8 3 0 1 0 16 0A8 3 0 1 0 4 6v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0",
  events: "M3 12h4l3-8 4 16 3-8h4",
  users: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21q1-6 8-6t8 6",
  audit: "M5 3h10l4 4v14H5zM9 12h6M9 16h6M9 8h2",
  check: `${CIRCLE}M8 12l3 3 5-6`,
  alert: `${CIRCLE}M12 7v6M12 16v.5`,
  empty: "M3 13l3-8h12l3 8v6H3zh5l2 3h4l2-3h5",
  search: "M4 11a7 7 0 1 0 14 0 7 7 0 1 0-14 0M16 16l5 5",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  menu: "M4 6h16M4 12h16M4 18h16",
  close: "M6 6l12 12M18 6L6 18",
  theme: "M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10",
  logout: "M10 4H4v16h6M10 12h11M17 8l4 4-4 4",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export const icon = (name) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;

/** @param {IconName} name @param {string} label @param {() => void} onClick */
export const iconButton = (name, label, onClick) =>
  html`<button type="button" class="quiet" title=${label} aria-label=${label} onClick=${onClick}>${icon(name)}</button>`;
