//! Determines an image's registry, and looks up the cluster's stored credentials for it.
//!
//! The cluster's credentials are a secret named `login:HOST`, and a service's own one named `login:HOST/SERVICE`. No container
//! may mount them. Managers use them to resolve tags, and pass them to nodes that pull from that registry.

use crate::{
    model::{Labels, Payload, PayloadContent, PayloadKey, PayloadKind, PayloadSpec, ServiceSpec},
    request::Request,
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Docker Hub, the default for images that name no registry.
pub const DOCKER_HUB: &str = "docker.io";

/// Name prefix of secrets that hold registry credentials. No other secret name contains a colon.
const LOGIN_PREFIX: &str = "login:";

/// Returns the registry whose credentials the named secret holds, if it is such a secret.
pub fn login_registry(secret: &str) -> Option<&str> {
    secret.strip_prefix(LOGIN_PREFIX)?.split('/').next()
}

/// Returns the service whose own credentials the named secret holds, if it is such a secret.
pub fn login_service(secret: &str) -> Option<&str> {
    Some(secret.strip_prefix(LOGIN_PREFIX)?.split_once('/')?.1)
}

fn login_name(registry: &str, service: Option<&str>) -> String {
    match service {
        Some(service) => format!("{LOGIN_PREFIX}{registry}/{service}"),
        None => format!("{LOGIN_PREFIX}{registry}"),
    }
}

fn login_secret<'a>(view: &'a StoreView, registry: &str, service: Option<&str>) -> Option<&'a Arc<Payload>> {
    view.payload_by_name(PayloadKind::Secret, &login_name(registry, service))
}

fn content<'a>(view: &'a StoreView, payload: &Payload) -> Option<&'a PayloadContent> {
    let newest = PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    };
    Some(&view.payload_version(&newest)?.content)
}

/// Returns the registry host, with its port, of an image reference.
pub fn image_registry(image: &str) -> &str {
    match image.split_once('/') {
        Some(("index.docker.io", _)) => DOCKER_HUB,
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        Some(_) | None => DOCKER_HUB,
    }
}

/// Returns the credentials to try for an image, in order: the service's own, and the cluster's. Without a `service`, any
/// that runs the image stands in.
pub fn logins_for<'a>(view: &'a StoreView, service: Option<&str>, image: &str) -> Vec<&'a PayloadContent> {
    let registry = image_registry(image);
    let runs_image = |name: &&str| {
        let service = view.service_by_name(name);
        service.is_some_and(|service| {
            service
                .spec
                .task
                .container
                .images()
                .any(|(used, _)| used == image)
        })
    };
    let owner = match service {
        Some(name) => {
            let origin = view
                .service_by_name(name)
                .and_then(|run| run.spec.lifecycle.run_of.as_ref());
            Some(origin.map_or(name, String::as_str))
        }
        None => view
            .payloads()
            .filter_map(|payload| login_service(&payload.spec.name))
            .find(runs_image),
    };
    let owners = owner.map(Some).into_iter().chain([None]);
    let mut logins =
        Vec::from_iter(owners.filter_map(|owner| content(view, login_secret(view, registry, owner)?)));
    logins.dedup();
    logins
}

/// Returns a service's own credentials for the registries of its images.
pub(crate) fn logins_of(view: &StoreView, spec: &ServiceSpec) -> Vec<Arc<Payload>> {
    let registries = BTreeSet::from_iter(
        spec.task
            .container
            .images()
            .map(|(image, _)| image_registry(image)),
    );
    let logins = registries
        .into_iter()
        .filter_map(|registry| login_secret(view, registry, Some(&spec.name)));
    logins.cloned().collect()
}

/// Returns the request that stores a registry's credentials for a service or for the cluster, unless they are stored.
pub fn store_login_request(
    view: &StoreView,
    registry: &str,
    service: Option<&str>,
    new: PayloadContent,
) -> Option<Request> {
    Some(match login_secret(view, registry, service) {
        Some(payload) if content(view, payload) == Some(&new) => return None,
        Some(payload) => Request::UpdatePayload {
            kind: PayloadKind::Secret,
            reference: payload.id.to_string(),
            version: payload.meta.version,
            labels: payload.spec.labels.clone(),
            content: Some(new),
        },
        None => Request::CreatePayload {
            spec: PayloadSpec {
                kind: PayloadKind::Secret,
                name: login_name(registry, service),
                labels: Labels::new(),
                template: false,
            },
            content: new,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::image_registry;

    #[test]
    fn first_component_is_registry_if_host_like() {
        for (image, expect) in [
            ("nginx", "docker.io"),
            ("nginx:1.27", "docker.io"),
            ("owner/app", "docker.io"),
            ("docker.io/library/nginx", "docker.io"),
            ("index.docker.io/nginx", "docker.io"),
            ("ghcr.io/owner/app:1@sha256:00", "ghcr.io"),
            ("localhost/app", "localhost"),
            ("registry:5000/app", "registry:5000"),
            ("[::1]:5000/app", "[::1]:5000"),
        ] {
            assert_eq!(image_registry(image), expect, "{image}");
        }
    }
}
