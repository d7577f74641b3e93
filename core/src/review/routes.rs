//! Finds the routes that a deploy removes, and the paths that more clients can reach after a request than before.

use super::{Finding, FindingCode, Intent, Level, Transition, ports::admits_all_of};
use crate::{
    model::{ANY_HOST, HttpRoute, Protocol, Service},
    routing::routes,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// The routes of a cluster, by host.
struct Sites<'a>(BTreeMap<&'a str, Vec<(&'a Service, &'a HttpRoute)>>);

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let mut findings = opened_paths(change);
    findings.extend(left_out_paths(change));
    if change.stack.is_some() {
        let kept = BTreeSet::from_iter(change.written().flat_map(routes::of_service).map(HttpRoute::key));
        let removed = change
            .replaced()
            .flat_map(routes::of_service)
            .filter(|route| !kept.contains(&route.key()));
        for subject in removed.map(subject) {
            if findings.iter().all(|finding| finding.subject != subject) {
                findings.push(
                    FindingCode::RouteRemoved.about(&subject, format!("this removes the route {subject}")),
                );
            }
        }
    }
    for service in change.written() {
        let name = &service.spec.name;
        let Some((route, text)) = open_port(service) else {
            continue;
        };
        let was_protected = change.before.service(&service.id).is_some_and(|old| {
            open_port(old).is_none()
                && routes::of_service(old)
                    .iter()
                    .any(|other| other.is_private() && other.port == route.port)
        });
        let level = if was_protected {
            Level::Loss
        } else {
            Level::Warning
        };
        findings.push(Finding {
            level,
            ..FindingCode::RouteBypassed.about(name, format!("{name}: {text}"))
        });
    }
    findings
}

fn subject(route: &HttpRoute) -> String {
    format!("{}{}", route.host, route.path)
}

/// Compares the routes that serve a request before and after, at each path where a route comes, goes or changes.
fn opened_paths(change: &Transition<'_>) -> Vec<Finding> {
    let mut changed = Vec::new();
    let ids = change
        .replaced()
        .chain(change.written())
        .map(|service| &service.id);
    for id in BTreeSet::from_iter(ids) {
        let [old, new] = [change.before, change.after].map(|view| {
            view.service(id)
                .map_or(&[][..], |service| routes::of_service(service))
        });
        changed.extend(old.iter().filter(|route| !new.contains(route)));
        changed.extend(new.iter().filter(|route| !old.contains(route)));
    }
    if changed.is_empty() {
        return Vec::new();
    }
    let [before, after] = [change.before, change.after].map(Sites::of);
    let mut findings = BTreeMap::new();
    for route in changed {
        let host = &route.host;
        // A host that loses its last route falls to a wildcard, which may divide its paths differently.
        let others = [&before, &after]
            .into_iter()
            .filter_map(|sites| sites.site(host))
            .flatten();
        let inner = others
            .filter(|(_, other)| other.host != *host)
            .map(|(_, other)| other);
        let paths = inner
            .chain([&route])
            .flat_map(|route| [route.path.clone(), format!("{}/-", route.path)]);
        for path in paths {
            // A wildcard does not protect a host that gets routes of its own.
            let old = before.serving(host, &path).filter(|(_, old)| old.host == *host);
            let (Some((service, old)), Some((_, new))) = (old, after.serving(host, &path)) else {
                continue;
            };
            let Some(loss) = describe_loss(old, new) else {
                continue;
            };
            let name = &service.spec.name;
            let (subject, message) = if after
                .serving(host, &old.path)
                .is_some_and(|(_, kept)| kept == old)
            {
                (subject(new), format!("{name}: at {new}, {old} {loss}"))
            } else {
                (subject(old), format!("{name}: {old} {loss}"))
            };
            findings
                .entry(subject.clone())
                .or_insert_with(|| FindingCode::RouteUnprotected.about(subject, message));
        }
    }
    findings.into_values().collect()
}

/// Finds the paths that the file protects, but that go to another route because their own service is not deployed.
fn left_out_paths(change: &Transition<'_>) -> Vec<Finding> {
    let Intent::Deploy {
        left_out: Some(left_out),
        file,
        ..
    } = change.intent
    else {
        return Vec::new();
    };
    let services = left_out.iter().filter_map(|key| file.services.get_key_value(key));
    let declared = Vec::from_iter(
        services.flat_map(|(key, spec)| spec.routing.routes.iter().map(move |route| (key, route))),
    );
    if declared.is_empty() {
        return Vec::new();
    }
    let [before, after] = [change.before, change.after].map(Sites::of);
    let open = declared.into_iter().filter_map(|(key, route)| {
        let (service, other) = after.serving(&route.host, &route.path)?;
        let loss = describe_loss(route, other)?;
        // `opened_paths` has compared a path that was served before.
        before.serving(&route.host, &route.path).is_none().then(|| {
            let name = &service.spec.name;
            let message =
                format!("{key} is left out, so {route} goes to {name} and {loss}; deploy {key} too");
            FindingCode::RouteUnprotected.about(subject(route), message)
        })
    });
    open.collect()
}

fn describe_loss(old: &HttpRoute, new: &HttpRoute) -> Option<&'static str> {
    if new.redirect.is_some() {
        None
    } else if old.has_auth() && !new.has_auth() {
        Some("loses its authentication")
    } else if admits_all_of(&old.options.allow, &new.options.allow) {
        None
    } else if new.options.allow.is_empty() {
        Some("loses its allow list")
    } else {
        Some("opens to clients outside its allow list")
    }
}

/// Returns a private route whose port is also open to everybody, and describes that.
fn open_port(service: &Service) -> Option<(&HttpRoute, String)> {
    let is_open = |target: u16| {
        let mut ports = service
            .spec
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp && port.target == target);
        ports.any(|port| port.host_ip.is_none_or(|address| address.is_unspecified()))
            && !service
                .spec
                .routing
                .publish_from
                .iter()
                .any(|source| source.applies_to(target))
    };
    let route = routes::of_service(service)
        .iter()
        .find(|route| route.is_private() && is_open(route.port))?;
    let text = format!(
        "port {} is also published, which bypasses the protection of {route}; remove it, or set publish_from",
        route.port
    );
    Some((route, text))
}

impl<'a> Sites<'a> {
    fn of(view: &'a StoreView) -> Self {
        let mut sites = BTreeMap::<_, Vec<_>>::new();
        for (service, route) in routes::all(view) {
            sites
                .entry(route.host.as_str())
                .or_default()
                .push((service, route));
        }
        Self(sites)
    }

    /// Finds the routes of a host as a proxy does.
    fn site(&self, host: &str) -> Option<&Vec<(&'a Service, &'a HttpRoute)>> {
        let wildcard = || self.0.get(format!("*.{}", host.split_once('.')?.1).as_str());
        self.0
            .get(host)
            .or_else(wildcard)
            .or_else(|| self.0.get(ANY_HOST))
    }

    fn serving(&self, host: &str, path: &str) -> Option<(&'a Service, &'a HttpRoute)> {
        let candidates = self.site(host)?.iter().filter(|(_, route)| route.covers(path));
        candidates.max_by_key(|(_, route)| route.specificity()).copied()
    }
}
