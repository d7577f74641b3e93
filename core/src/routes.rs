//! Queries over all routes of the cluster, and the settings and credentials that their proxies need.

use crate::{
    constraint,
    model::{
        HttpRoute, NodeId, PayloadContent, PayloadKey, PayloadKind, RouteProtocol, RouteTls, RoutingSettings,
        SecretText, Service,
    },
    store::StoreView,
    syntax::{decode, route::HttpUrl},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of routes in a cluster. Every node holds all of them, and their certificates.
pub const MAX_ROUTES: usize = 2_000;

/// The part of a proxy's configuration that is not in the network tables. Nodes keep it only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyConfig {
    pub settings: RoutingSettings,
    /// The thumbprint of the ACME account, or empty.
    pub thumbprint: String,
    /// Certificates and user lists, by [`certificate_key`] and [`secret_key`].
    pub credentials: BTreeMap<String, SecretText>,
}

impl ProxyConfig {
    pub fn of(view: &StoreView) -> Self {
        let mut config = Self::default();
        if let Some(cluster) = view.cluster() {
            config.settings = cluster.spec.routing.clone();
            let account = cluster.status.acme_account.as_ref();
            config.thumbprint = account.map(|it| it.thumbprint.clone()).unwrap_or_default();
        }
        for (_, route) in all(view) {
            for name in route.secrets() {
                let text = || secret(view, name).and_then(|content| decode(content.bytes()).ok());
                config
                    .credentials
                    .entry(secret_key(name))
                    .or_insert_with(|| SecretText(text().unwrap_or_default()));
            }
            let certificate = view.certificate(&route.host).filter(|_| route.uses_acme());
            if let Some(issued) = certificate.and_then(|it| it.issued.as_ref()) {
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
    if let Some(update) = service
        .update
        .as_ref()
        .filter(|_| service.previous_revision == Some(number))
    {
        retarget(&mut routes, &update.moved_routes);
    }
    routes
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
    let payload = view.payload_by_name(PayloadKind::Secret, name)?;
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

/// Selects the route whose tasks serve a forward authentication URL. Each candidate has its service's name.
pub fn auth_target<'a, T>(
    url: &HttpUrl<'_>,
    candidates: impl Iterator<Item = (&'a str, &'a HttpRoute, T)>,
) -> Option<T> {
    let matching = candidates.filter(|(service, route, _)| {
        let by_service = *service == url.host && route.port == url.port.unwrap_or(80);
        let by_host =
            route.host.eq_ignore_ascii_case(url.host) && route.covers(url.target) && !route.strip_path;
        route.port != 0 && route.protocol == RouteProtocol::Http1 && (by_service || (by_host && url.is_https))
    });
    matching
        .max_by_key(|(_, route, _)| route.path.len())
        .map(|(.., target)| target)
}
