//! Checks the rules that span routes, published ports and secrets.
//!
//! They are checked on a request's result, so one deploy can move a route between services or replace a proxy.

use super::transaction::PlanResult;
use crate::{
    model::{
        HttpRoute, Protocol, Service,
        syntax::{decode, route::parse_htpasswd},
    },
    request::rejection::{Rejection, RejectionCode},
    routing::routes::{self, MAX_ROUTES},
    store::{Change, Object, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum size of a route's secret, which every node holds. It fits a long chain or 800 users.
const MAX_SECRET_BYTES: usize = 64 << 10;

pub(super) fn check(before: &StoreView, after: &StoreView, changes: &[Change]) -> PlanResult<()> {
    let dashboard = routes::dashboard_host(after);
    if dashboard.is_none() && routes::all(after).next().is_none() {
        return Ok(());
    }
    let mut changed = Vec::new();
    let mut secrets = BTreeSet::new();
    let mut affects_ports = false;
    for change in changes {
        match change {
            Change::Put(Object::Service(service)) => {
                let old = before.service(&service.id);
                affects_ports |= old.is_none_or(|old| old.endpoint.ports != service.endpoint.ports);
                let is_same = |old: &Service| {
                    old.spec.routing.routes == service.spec.routing.routes
                        && old.endpoint.networks == service.endpoint.networks
                };
                if !routes::of_service(service).is_empty() && !old.is_some_and(|old| is_same(old)) {
                    changed.push(service.as_ref());
                }
            }
            Change::Put(Object::Payload(payload)) => drop(secrets.insert(&payload.spec.name)),
            Change::Put(Object::Cluster(cluster)) => {
                affects_ports |= before
                    .cluster()
                    .is_none_or(|old| old.spec.routing.ports() != cluster.spec.routing.ports());
            }
            Change::Put(_) | Change::Delete(_) => {}
        }
    }
    let zones = [before, after].map(|view| Some(&view.cluster()?.spec.routing.options.dns_zones));
    let affects_hosts =
        !changed.is_empty() || zones[0] != zones[1] || dashboard != routes::dashboard_host(before);
    if affects_ports || affects_hosts {
        check_ports(after)?;
    }
    if affects_hosts {
        check_hosts(after)?;
    }
    for service in changed {
        check_targets(after, service)?;
        secrets.extend(
            routes::of_service(service)
                .iter()
                .flat_map(HttpRoute::payloads)
                .map(|(_, name)| name),
        );
    }
    routes::all(after)
        .take_while(|_| !secrets.is_empty())
        .filter(|(_, route)| route.payloads().any(|(_, name)| secrets.contains(name)))
        .try_for_each(|(_, route)| check_secrets(after, route).and_then(|()| check_page(after, route)))
}

fn check_ports(view: &StoreView) -> PlanResult<()> {
    for port in view
        .cluster()
        .into_iter()
        .flat_map(|cluster| cluster.spec.routing.ports())
    {
        if let Some(service) = view
            .services_on_port(Protocol::Tcp, port)
            .find(|it| it.removal.is_none())
        {
            let user = routes::all(view)
                .next()
                .map_or("the dashboard needs", |_| "routes need");
            let message = format!(
                "{user} port {port}, so {:?} cannot publish it too",
                service.spec.name
            );
            return Err(Rejection::new(RejectionCode::Conflict, message).with_hint(
                "replace that port by a route, or run `shoal cluster update --http-port PORT --https-port PORT`",
            ));
        }
    }
    Ok(())
}

fn check_hosts(view: &StoreView) -> PlanResult<()> {
    let count = routes::all(view).count();
    if count > MAX_ROUTES {
        let message = format!("expected at most {MAX_ROUTES} routes in a cluster, found {count}");
        return Err(Rejection::new(RejectionCode::TooLarge, message));
    }
    let mut hosts = BTreeMap::new();
    let mut paths = BTreeMap::new();
    for (service, route) in routes::all(view) {
        let host = &route.host;
        let name = &service.spec.name;
        let (owner, first) = *hosts.entry(host).or_insert((service, route));
        let message = if routes::dashboard_host(view) == Some(host) {
            format!("the dashboard and {name:?} would share {host}")
        } else if owner.stack != service.stack {
            format!(
                "a host belongs to one stack, but {:?} and {name:?} would share {host}",
                owner.spec.name
            )
        } else if let Some(other) = paths.insert(route.key(), name) {
            format!("the route {route} would lead to both {other:?} and {name:?}")
        } else if host.starts_with("*.")
            && route.uses_acme()
            && view
                .cluster()
                .is_none_or(|it| it.spec.routing.options.zone_of(host).is_none())
        {
            format!(
                "a wildcard certificate for {host} needs `shoal cluster update --acme-dns-zones`; or set tls to secret:NAME or off"
            )
        } else if first.tls != route.tls {
            format!(
                "expected the same tls in all routes of {host}, found {} and {}",
                first.tls, route.tls
            )
        } else {
            continue;
        };
        return Err(
            Rejection::new(RejectionCode::Conflict, message).with_hint("`shoal route ls` lists the routes")
        );
    }
    Ok(())
}

/// Checks that the proxies can reach the service's tasks and its authentication services.
fn check_targets(view: &StoreView, service: &Service) -> PlanResult<()> {
    let mut networks = service
        .endpoint
        .networks
        .iter()
        .filter_map(|used| view.network(&used.network));
    let is_reachable = networks.any(|network| !network.spec.driver.is_underlay());
    for route in routes::of_service(service) {
        if route.port != 0 && !is_reachable {
            let message = format!("route {route}: the service is only in macvlan or ipvlan networks");
            return Err(Rejection::new(RejectionCode::Invalid, message).with_hint("add an overlay network"));
        }
        if let Some(text) = &route.forward_auth
            && routes::lacks_auth_service(view, route)
        {
            let message = format!("route {route}: no route leads to the authentication service {text}");
            return Err(Rejection::new(RejectionCode::NotFound, message).with_hint(
                "give that service a route, and write http://SERVICE:PORT/PATH with the route's port",
            ));
        }
    }
    Ok(())
}

fn check_secrets(view: &StoreView, route: &HttpRoute) -> PlanResult<()> {
    let check = |name: &String, parse: fn(&[u8]) -> Result<(), String>| {
        let result = match routes::secret(view, name).map(|content| content.bytes()) {
            None => Err("it does not exist; create it with `shoal secret create`".to_owned()),
            Some(bytes) if bytes.len() > MAX_SECRET_BYTES => Err("expected at most 64 KiB".to_owned()),
            Some(bytes) => parse(bytes),
        };
        result.map_err(|error| {
            Rejection::new(
                RejectionCode::Invalid,
                format!("route {route}: secret {name:?}: {error}"),
            )
        })
    };
    route.tls.secret().map_or(Ok(()), |name| check(name, check_pem))?;
    route.basic_auth.as_ref().map_or(Ok(()), |name| {
        check(name, |bytes| parse_htpasswd(bytes).map(drop))
    })
}

fn check_page(view: &StoreView, route: &HttpRoute) -> PlanResult<()> {
    let Some(name) = &route.options.error_page else {
        return Ok(());
    };
    let checked =
        match routes::content(view, crate::model::PayloadKind::Config, name).map(|content| content.bytes()) {
            None => Err("it does not exist; create it with `shoal config create`".to_owned()),
            Some(bytes) if bytes.len() > crate::model::MAX_PAGE_BYTES => {
                Err("expected at most 64 KiB".to_owned())
            }
            Some(bytes) => decode(bytes).map(drop),
        };
    checked.map_err(|error| {
        Rejection::new(
            RejectionCode::Invalid,
            format!("route {route}: config {name:?}: {error}"),
        )
    })
}

fn check_pem(bytes: &[u8]) -> Result<(), String> {
    let text = decode(bytes)?;
    if text.contains("-----BEGIN CERTIFICATE-----")
        && text.contains("PRIVATE KEY-----")
        && !text.contains("ENCRYPTED")
    {
        return Ok(());
    }
    Err("expected the certificate chain and its unencrypted private key in one PEM file".to_owned())
}
