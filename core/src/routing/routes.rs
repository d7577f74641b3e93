//! Queries over all routes of the cluster, and the settings and credentials that their proxies need.

use crate::{
    model::{
        HttpRoute, Maintenance, NodeId, PayloadContent, PayloadKey, PayloadKind, Role, RouteProtocol,
        RouteTls, RoutingSettings, SecretText, Service, ServiceId, constraint,
        syntax::{decode, route::HttpUrl},
    },
    store::StoreView,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of routes in a cluster. Every node holds all of them, and their certificates.
pub const MAX_ROUTES: usize = 2_000;

/// The socket in a manager's run directory to which its proxy forwards the dashboard's requests.
pub const DASHBOARD_SOCKET: &str = "dashboard.sock";

/// The user and group of the proxy: `nobody`.
pub const PROXY_USER: u32 = 65_534;

/// The part of a proxy's configuration that is not in the network tables. Nodes keep it only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyConfig {
    pub settings: RoutingSettings,
    /// The thumbprint of the ACME account, or empty.
    pub thumbprint: String,
    /// The hosts with an open order, whose challenges the proxy answers. `None` means all.
    pub ordering: Option<Vec<String>>,
    /// Certificates, user lists and pages, by [`certificate_key`], [`secret_key`], [`config_key`] and [`maintenance_key`].
    pub credentials: BTreeMap<String, SecretText>,
    /// The dashboard's host, or empty. No route matches it, even on a node that does not serve the dashboard.
    pub dashboard_host: String,
    pub serves_dashboard: bool,
    /// Set for a manager that serves the dashboard but no routes.
    pub omits_routes: bool,
    /// The stacks in maintenance, by name.
    pub closed: BTreeMap<String, ClosedStack>,
    /// The routed services that a user has stopped or scaled to zero. No request waits for their tasks.
    pub stopped: BTreeSet<ServiceId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedStack {
    /// Its page is among the credentials, which are sent only when they change.
    pub maintenance: Maintenance,
    pub services: BTreeSet<ServiceId>,
}

/// Where a task of another revision serves the routes that now lead to `port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MovedPort {
    pub port: u16,
    pub old_port: u16,
    pub old_protocol: RouteProtocol,
}

/// The configurations of all nodes. Only managers get the dashboard's key, and only [`serving_nodes`] get the
/// credentials of routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfigs {
    routes: Arc<ProxyConfig>,
    route_nodes: BTreeSet<NodeId>,
    dashboards: BTreeMap<NodeId, Arc<ProxyConfig>>,
}

impl ProxyConfigs {
    /// Computes the configurations. That of the workers stays shared with `previous` if it is unchanged, which makes
    /// comparing it cheap.
    pub fn of(view: &StoreView, previous: &Self) -> Self {
        let mut routes = Arc::new(ProxyConfig::for_routes(view));
        let route_nodes = serving_nodes(view);
        if routes == previous.routes {
            routes = Arc::clone(&previous.routes);
        }
        let dashboards = dashboard_nodes(view).map(|node| {
            let config = if route_nodes.contains(&node) {
                ProxyConfig::clone(&routes)
            } else {
                ProxyConfig {
                    omits_routes: true,
                    ..ProxyConfig::without_credentials(view)
                }
            };
            (node, Arc::new(config.with_dashboard(view)))
        });
        Self {
            dashboards: dashboards.collect(),
            routes,
            route_nodes,
        }
    }

    /// Returns a node's configuration, unless the node runs no proxy.
    pub fn get(&self, node: &NodeId) -> Option<&Arc<ProxyConfig>> {
        self.dashboards
            .get(node)
            .or(self.route_nodes.contains(node).then_some(&self.routes))
    }
}

impl ProxyConfig {
    fn without_credentials(view: &StoreView) -> Self {
        let mut config = Self::default();
        if let Some(cluster) = view.cluster() {
            config.settings = cluster.spec.routing.clone();
            config.dashboard_host.clone_from(&cluster.spec.dashboard_host);
            let open = view
                .certificates()
                .filter(|it| it.order.is_some() && it.directory == config.settings.acme);
            config.ordering = Some(open.map(|it| it.host.clone()).collect());
            let account = cluster.status.acme_account.as_ref();
            config.thumbprint = account.map(|it| it.thumbprint.clone()).unwrap_or_default();
        }
        config
    }

    fn with_dashboard(mut self, view: &StoreView) -> Self {
        let route = dashboard_route(&self.dashboard_host);
        let issued = view.certificate(&route.host).and_then(|it| it.issued.as_ref());
        self.credentials
            .extend(issued.map(|it| (certificate_key(&route), it.pem.clone())));
        self.serves_dashboard = true;
        self
    }

    /// Records whether a user has closed the service's stack, or taken away its tasks.
    fn add_availability(&mut self, view: &StoreView, service: &Service) {
        let is_idle = service.spec.mode.replicas() == Some(0) && service.spec.automation.autoscale.is_none();
        if is_idle || service.is_stopped() {
            self.stopped.insert(service.id.clone());
        }
        if let Some(stack) = service.stack.as_ref().and_then(|id| view.stack(id))
            && let Some(maintenance) = &stack.maintenance
        {
            let closed = self.closed.entry(stack.spec.name.clone()).or_insert_with(|| {
                let mut maintenance = maintenance.clone();
                let page = SecretText(std::mem::take(&mut maintenance.page));
                self.credentials.insert(maintenance_key(&stack.spec.name), page);
                ClosedStack {
                    maintenance,
                    services: BTreeSet::new(),
                }
            });
            closed.services.insert(service.id.clone());
        }
    }

    fn for_routes(view: &StoreView) -> Self {
        let mut config = Self::without_credentials(view);
        for service in view.routed_services() {
            config.add_availability(view, service);
        }
        for (_, route) in all(view) {
            for (kind, name) in route.payloads() {
                let text = || content(view, kind, name).and_then(|content| decode(content.bytes()).ok());
                let key = match kind {
                    PayloadKind::Secret => secret_key(name),
                    PayloadKind::Config => config_key(name),
                };
                config
                    .credentials
                    .entry(key)
                    .or_insert_with(|| SecretText(text().unwrap_or_default()));
            }
            if let Some(certificate) = view.certificate(&route.host)
                && route.uses_acme()
                && let Some(issued) = &certificate.issued
            {
                config
                    .credentials
                    .insert(certificate_key(route), issued.pem.clone());
            }
        }
        config
    }
}

/// Returns the key of a route's certificate in [`ProxyConfig::credentials`].
pub fn certificate_key(route: &HttpRoute) -> String {
    match &route.tls {
        RouteTls::Secret(name) => secret_key(name),
        RouteTls::Auto | RouteTls::Off => format!("host {}", route.host),
    }
}

pub fn secret_key(name: &str) -> String {
    format!("secret {name}")
}

pub fn config_key(name: &str) -> String {
    format!("config {name}")
}

pub fn maintenance_key(stack: &str) -> String {
    format!("maintenance {stack}")
}

/// Returns the routes that a service serves. A service whose stack was removed has none.
pub fn of_service(service: &Service) -> &[HttpRoute] {
    if service.removal.is_some() {
        &[]
    } else {
        &service.spec.routing.routes
    }
}

pub fn all(view: &StoreView) -> impl Iterator<Item = (&Service, &HttpRoute)> {
    view.routed_services().flat_map(|service| {
        of_service(service)
            .iter()
            .map(move |route| (service.as_ref(), route))
    })
}

/// Gives each route the port and protocol that it has in `targets`. Returns the changed routes as they were before.
pub(crate) fn retarget(routes: &mut [HttpRoute], targets: &[HttpRoute]) -> Vec<HttpRoute> {
    let targets = targets.iter().filter(|route| route.port != 0);
    let targets: BTreeMap<_, _> = targets
        .map(|route| (route.to_string(), (route.port, route.protocol)))
        .collect();
    let mut moved = Vec::new();
    for route in routes.iter_mut().filter(|route| route.port != 0) {
        if let Some(target) = targets.get(&route.to_string())
            && *target != (route.port, route.protocol)
        {
            moved.push(route.clone());
            (route.port, route.protocol) = *target;
        }
    }
    moved
}

/// Returns a service's routes with the ports and protocols of a revision, as far as they are known.
pub(crate) fn at_revision(service: &Service, number: u64) -> Vec<HttpRoute> {
    let mut routes = service.spec.routing.routes.clone();
    if let Some(update) = &service.update
        && service.previous_revision == Some(number)
    {
        retarget(&mut routes, &update.moved_routes);
    }
    let previous = service.release.previous.iter();
    for previous in previous.filter(|previous| previous.revision == number) {
        retarget(&mut routes, &previous.moved_routes);
    }
    routes
}

/// Returns the ports at which the tasks of other revisions serve the routes that the last update has moved.
pub(crate) fn moved_ports(service: &Service) -> Vec<MovedPort> {
    let moved = service.update.iter().flat_map(|it| &it.moved_routes);
    let ports = moved.filter_map(|old| {
        let route = of_service(service).iter().find(|it| it.key() == old.key())?;
        Some(MovedPort {
            port: route.port,
            old_port: old.port,
            old_protocol: old.protocol,
        })
    });
    BTreeSet::from_iter(ports).into_iter().collect()
}

/// Returns whether the route names an authentication service to which no route leads.
pub fn lacks_auth_service(view: &StoreView, route: &HttpRoute) -> bool {
    let candidates = all(view).map(|(service, route)| (service.spec.name.as_str(), route, ()));
    route.forward_auth.as_ref().is_some_and(|text| {
        HttpUrl::parse(text)
            .and_then(|url| auth_target(&url, candidates))
            .is_none()
    })
}

/// Returns the newest content of a secret.
pub fn secret<'a>(view: &'a StoreView, name: &str) -> Option<&'a PayloadContent> {
    content(view, PayloadKind::Secret, name)
}

/// Returns the newest content of a secret or config.
pub(crate) fn content<'a>(view: &'a StoreView, kind: PayloadKind, name: &str) -> Option<&'a PayloadContent> {
    let payload = view.payload_by_name(kind, name)?;
    let key = PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    };
    Some(&view.payload_version(&key)?.content)
}

/// Returns the nodes that serve routes.
pub fn serving_nodes(view: &StoreView) -> BTreeSet<NodeId> {
    let constraints = view
        .cluster()
        .map(|it| constraint::parse_all(&it.spec.routing.nodes))
        .unwrap_or_default();
    let nodes = view
        .nodes()
        .filter(|node| constraints.iter().all(|it| it.matches(node)));
    nodes.map(|node| node.id.clone()).collect()
}

/// Returns the host at which managers serve the dashboard, if there is one.
pub fn dashboard_host(view: &StoreView) -> Option<&str> {
    Some(view.cluster()?.spec.dashboard_host.as_str()).filter(|host| !host.is_empty())
}

/// Returns the route that stands for the dashboard: all paths, over HTTPS with an ACME certificate.
pub fn dashboard_route(host: &str) -> HttpRoute {
    HttpRoute {
        host: host.to_owned(),
        ..HttpRoute::default()
    }
}

/// Returns the nodes whose proxies serve the dashboard.
pub fn dashboard_nodes(view: &StoreView) -> impl Iterator<Item = NodeId> {
    let nodes = dashboard_host(view).into_iter().flat_map(|_| view.nodes());
    nodes
        .filter(|node| node.spec.role == Role::Manager)
        .map(|node| node.id.clone())
}

/// Selects the route whose tasks serve a forward authentication URL. Each candidate has its service's name.
pub fn auth_target<'a, T>(
    url: &HttpUrl<'_>,
    candidates: impl Iterator<Item = (&'a str, &'a HttpRoute, T)>,
) -> Option<T> {
    let matching = candidates.filter(|(service, route, _)| {
        let by_service = *service == url.host && route.port == url.port.unwrap_or(80);
        let by_host =
            route.host.eq_ignore_ascii_case(url.host) && route.covers(url.target) && !route.strip_path;
        route.port != 0 && route.protocol != RouteProtocol::H2c && (by_service || (by_host && url.is_https))
    });
    matching
        .max_by_key(|(_, route, _)| route.path.len())
        .map(|(.., target)| target)
}

/// A problem that a node's proxy reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProxyProblem {
    pub description: String,
    /// The name of the service whose task refuses connections, if that is the problem.
    pub unreachable_service: Option<String>,
}
