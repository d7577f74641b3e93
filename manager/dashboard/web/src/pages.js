// Maps addresses to the pages other than the overview.

import { h } from "preact";
import { Audit } from "./pages/audit.js";
import { Events } from "./pages/events.js";
import { Jobs } from "./pages/jobs.js";
import { Node, Nodes } from "./pages/nodes.js";
import { Config, Configs, Secrets } from "./pages/payloads.js";
import { Routes } from "./pages/routes.js";
import { Service } from "./pages/service.js";
import { Services } from "./pages/services.js";
import { Stack } from "./pages/stack.js";
import { Stacks } from "./pages/stacks.js";
import { Users } from "./pages/users.js";
import { Volume, Volumes } from "./pages/volumes.js";

/** @typedef {{name: string, tab?: string, task?: string}} PageProps */

/**
 * Each section's list, and the page of one of its objects.
 * @type {Record<string, import("preact").FunctionComponent<PageProps>[]>}
 */
const PAGES = {
  stacks: [Stacks, Stack],
  services: [Services, Service],
  jobs: [Jobs],
  routes: [Routes],
  secrets: [Secrets],
  configs: [Configs, Config],
  nodes: [Nodes, Node],
  volumes: [Volumes, Volume],
  events: [Events],
  users: [Users],
  audit: [Audit],
};

/** @param {string} section @param {string[]} rest */
export function page(section, [name = "", tab, task]) {
  const [list, object = list] = PAGES[section];
  return h(name ? object : list, { name, tab, task });
}
