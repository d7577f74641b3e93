//! Warns when a change opens a way around a route's authentication or allow list.

use super::Response;
use crate::{
    model::{HttpRoute, Protocol, Service},
    routing::routes,
    store::{Change, Object, StoreView},
};

pub(super) fn add(response: &mut Response, before: &StoreView, after: &StoreView, changes: &[Change]) {
    let (Response::Service { warnings, .. } | Response::Stack { warnings, .. }) = response else {
        return;
    };
    for change in changes {
        if let Change::Put(Object::Service(service)) = change {
            let (old, new) = (
                before
                    .service(&service.id)
                    .map_or(&[][..], |it| routes::of_service(it)),
                routes::of_service(service),
            );
            let lost = old
                .iter()
                .filter(|it| it.is_private() && !new.contains(it))
                .filter_map(|it| lost_protection(after, it));
            warnings.extend(
                lost.chain(open_port(service))
                    .map(|text| format!("{}: {text}", service.spec.name)),
            );
        }
    }
}

/// Compares a former route with the one that now serves its path.
fn lost_protection(view: &StoreView, old: &HttpRoute) -> Option<String> {
    let candidates = routes::all(view)
        .map(|(_, it)| it)
        .filter(|it| it.host == old.host && it.covers(&old.path));
    let new = candidates
        .max_by_key(|it| it.specificity())
        .filter(|it| it.redirect.is_none())?;
    let lost = match old.has_auth() && !new.has_auth() {
        true => "authentication",
        false => (!old.options.allow.is_empty() && new.options.allow.is_empty()).then_some("allow list")?,
    };
    Some(format!("{old} loses its {lost}"))
}

fn open_port(service: &Service) -> Option<String> {
    let ports = service
        .spec
        .ports
        .iter()
        .filter(|_| service.spec.routing.publish_from.is_empty());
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
