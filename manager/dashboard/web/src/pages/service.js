// One service: its actions and tabs.

import { h } from "preact";
import { cluster } from "../api/cluster.js";
import { canOperate } from "../api/session.js";
import { verdictOf } from "../api/verdicts.js";
import { serviceActions } from "../model/actions.js";
import { imageName, modeName } from "../model/health.js";
import { serviceHref } from "../router.js";
import { actionButtons } from "../ui/action-dialog.js";
import { notFound, pageHeader, tabs } from "../ui/elements.js";
import { EventTable } from "./events.js";
import { Logs } from "./service/logs.js";
import { Revisions } from "./service/revisions.js";
import { Shell } from "./service/shell.js";
import { Spec } from "./service/spec.js";
import { Summary } from "./service/summary.js";
import { Timeline } from "./timeline.js";

/** @typedef {{service: api.Service, task?: string}} TabProps */

/** @type {Record<string, import("preact").FunctionComponent<TabProps>>} */
const TABS = {
  summary: Summary,
  timeline: ({ service }) => h(Timeline, { target: { service: service.id } }),
  logs: Logs,
  shell: Shell,
  revisions: Revisions,
  events: EventTable,
  spec: Spec,
};

/** @param {import("../pages.js").PageProps} props */
export function Service({ name, tab = "", task }) {
  const named = [...cluster.services.values()].filter(({ spec }) => spec.name === name);
  const service = cluster.services.get(name) ?? named.find(({ spec }) => !spec.own) ?? named.at(0);
  if (!service) return notFound("service", name);
  const health = verdictOf(service);
  const counts = health.desired > 0 && `${health.running} of ${health.desired} running`;
  const names = Object.keys(TABS).filter((key) => key !== "shell" || canOperate());
  const current = names.includes(tab) ? tab : "summary";
  return [
    pageHeader(service.spec.name, {
      parent: "services",
      status: health,
      summary: [modeName(service), counts, imageName(service.spec.task?.container?.image)].filter(Boolean).join(" · "),
      actions: actionButtons(serviceActions(service)),
    }),
    tabs(serviceHref(service), names, current),
    h(TABS[current], { key: service.id, service, task }),
  ];
}
