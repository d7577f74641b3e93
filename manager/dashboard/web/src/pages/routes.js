// HTTP routes and their certificates.

import { h } from "preact";
import { useRoutes } from "../api/queries.js";
import { toHealth } from "../api/verdicts.js";
import { duration, millis } from "../format.js";
import { status } from "../model/status.js";
import { href } from "../router.js";
import { statusColumn } from "../ui/columns.js";
import { link, meter, notice, pageHeader } from "../ui/elements.js";
import { html } from "../ui/html.js";
import { table } from "../ui/table.js";

export function Routes() {
  return [
    pageHeader("Routes", { summary: "The hosts and paths that the nodes forward to services." }),
    h(RouteTable, null),
  ];
}

/**
 * Shows the routes of these services, if they have any.
 * @param {api.Service[]} services
 */
export function routesOf(services) {
  const names = services.filter(({ spec }) => spec.routing?.routes).map(({ spec }) => spec.name);
  return names.length > 0 && h(RouteTable, { names });
}

/** @param {{names?: string[]}} props */
function RouteTable({ names }) {
  const { data, error } = useRoutes();
  const routes = table({
    title: names ? "Routes" : "All routes",
    rows: data && (data.routes ?? []).filter(({ service }) => names?.includes(service) ?? true),
    error,
    id: address,
    sortBy: "Route",
    filter: !names,
    empty: ["No routes", "Add `x-shoal.routes` to a service in its compose file."],
    columns: [
      { title: "Route", value: address, cell: (summary) => routeLink(summary, data?.settings) },
      statusColumn(certificateStatus, "Certificate"),
      {
        title: "Service",
        value: ({ service }) => service,
        cell: ({ service }) => link(href("services", service), service),
      },
      {
        title: "Target",
        value: ({ route }) => (route.redirect ? `Redirect to ${route.redirect}` : `Port ${route.port}`),
      },
      {
        title: "Tasks",
        cell: ({ runningTasks: running = 0, desiredTasks: desired = 0 }) =>
          meter(running / desired, running < desired ? "warn" : "good", `${running}/${desired}`),
      },
      { title: "Detail", kind: "text", value: detail },
    ],
  });
  return [!names && data?.problems?.map((text) => notice("warn", text)), routes];
}

/** @param {api.RouteSummary} summary */
const address = ({ route }) => `${route.host}${route.path ?? ""}`;

/**
 * Links a route to its site. A wildcard has no address.
 * @param {api.RouteSummary} summary @param {api.RoutingSettings} settings
 */
function routeLink(summary, { httpPort = 80, httpsPort = 443 } = {}) {
  const { host = "*", path = "" } = summary.route;
  if (host.startsWith("*")) return address(summary);
  const origin = isPlain(summary.route) ? `http://${host}:${httpPort}` : `https://${host}:${httpsPort}`;
  return html`<a href=${origin + path} target="_blank" rel="noreferrer">${address(summary)}</a>`;
}

/** @param {api.HttpRoute} route */
const isPlain = ({ tls, host }) => tls === "off" || `.${host}`.endsWith(".localhost");

/** @param {api.RouteSummary} summary */
function detail({ route, certificate, inMaintenance }) {
  const basic = route.basicAuth ?? route.basicAuthUsers;
  return [
    inMaintenance && "In maintenance",
    basic && "Basic authentication",
    route.forwardAuth && "Forward authentication",
    route.sticky && "Sticky",
    certificate?.error,
  ]
    .filter(Boolean)
    .join(" · ");
}

/** @param {api.RouteSummary} summary */
function certificateStatus({ route, certificate, certificateVerdict }) {
  if (!certificateVerdict) return status("idle", isPlain(route) ? "Plain HTTP" : "Self-signed");
  const { tone, label } = toHealth(certificateVerdict);
  const left = millis(certificate?.issued?.notAfter) - Date.now();
  return status(tone, tone !== "bad" && left > 0 ? `${label} for ${duration(left)}` : label);
}
