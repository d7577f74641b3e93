//! Finds the routes that a deploy removes, and the ways that a change opens around a route's authentication or allow list.

use super::{Finding, FindingCode, Transition};
use crate::{
    model::{HttpRoute, Protocol, Service},
    routing::routes,
    store::StoreView,
};
use std::collections::BTreeSet;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let kept = BTreeSet::from_iter(change.written().flat_map(routes::of_service).map(HttpRoute::key));
    let mut findings = Vec::new();
    for service in change.replaced() {
        let name = &service.spec.name;
        let current = change
            .after
            .service(&service.id)
            .map_or(&[][..], |new| routes::of_service(new));
        for route in routes::of_service(service)
            .iter()
            .filter(|route| !current.contains(route))
        {
            let subject = format!("{}{}", route.host, route.path);
            if let Some(text) = route
                .is_private()
                .then(|| lost_protection(change.after, route))
                .flatten()
            {
                findings.push(FindingCode::RouteUnprotected.about(subject, format!("{name}: {text}")));
            } else if change.stack.is_some() && !kept.contains(&route.key()) {
                findings.push(
                    FindingCode::RouteRemoved.about(&subject, format!("this removes the route {subject}")),
                );
            }
        }
    }
    for service in change.written() {
        let name = &service.spec.name;
        findings.extend(
            open_port(service).map(|text| FindingCode::RouteBypassed.about(name, format!("{name}: {text}"))),
        );
    }
    findings
}

/// Compares a former route with the one that now serves its path.
fn lost_protection(view: &StoreView, old: &HttpRoute) -> Option<String> {
    let candidates = routes::all(view)
        .map(|(_, it)| it)
        .filter(|it| it.host == old.host && it.covers(&old.path));
    let new = candidates
        .max_by_key(|it| it.specificity())
        .filter(|it| it.redirect.is_none())?;
    let lost = if old.has_auth() && !new.has_auth() {
        "authentication"
    } else {
        (!old.options.allow.is_empty() && new.options.allow.is_empty()).then_some("allow list")?
    };
    Some(format!("{old} loses its {lost}"))
}

fn open_port(service: &Service) -> Option<String> {
    if !service.spec.routing.publish_from.is_empty() {
        return None;
    }
    let ports = service.spec.ports.iter();
    let ports =
        ports.filter(|it| it.protocol == Protocol::Tcp && it.host_ip.is_none_or(|it| it.is_unspecified()));
    let route = routes::of_service(service)
        .iter()
        .find(|route| route.is_private() && ports.clone().any(|it| it.target == route.port))?;
    Some(format!(
        "port {} is also published, which bypasses the protection of {route}; remove it, or set publish_from",
        route.port
    ))
}
