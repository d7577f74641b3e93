//! Determines an image's registry, and looks up the cluster's stored credentials for it.
//!
//! A service's credentials are a secret named `login:HOST/SERVICE`, and serve only its stack. Those that an administrator has shared
//! are named `login:HOST`. No container may mount them. Managers use them to resolve tags, and pass them to nodes that pull from that registry.

use crate::{
    model::{
        Labels, Payload, PayloadContent, PayloadKey, PayloadKind, PayloadSpec, STACK_LABEL, ServiceSpec,
    },
    request::Request,
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Docker Hub, the default for images that name no registry.
pub const DOCKER_HUB: &str = "docker.io";

/// Name prefix of secrets that hold registry credentials. No other secret name contains a colon.
const LOGIN_PREFIX: &str = "login:";

/// Maximum number of its stack's other logins that a service tries. Repeated failures can lock an account.
const MAX_STACK_LOGINS: usize = 2;

/// The service for which an image is pulled. It need not exist yet.
#[derive(Clone, Copy, Debug)]
pub struct ImageUser<'a> {
    pub service: &'a str,
    pub stack: Option<&'a str>,
}

impl<'a> ImageUser<'a> {
    pub fn of(spec: &'a ServiceSpec) -> Self {
        Self {
            service: spec.lifecycle.run_of.as_ref().unwrap_or(&spec.name),
            stack: spec.labels.get(STACK_LABEL).map(String::as_str),
        }
    }
}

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

/// Returns the credentials to try for an image, in order: the service's own, the newest ones of its stack, and the shared ones.
/// Without a `user`, any service that runs the image stands in.
pub fn logins_for<'a>(
    view: &'a StoreView,
    user: Option<ImageUser<'_>>,
    image: &str,
) -> Vec<&'a PayloadContent> {
    let registry = image_registry(image);
    let owned = view
        .payloads()
        .filter(|payload| login_registry(&payload.spec.name) == Some(registry));
    let mut owned =
        Vec::from_iter(owned.filter_map(|payload| Some((login_service(&payload.spec.name)?, payload))));
    owned.sort_by_key(|(_, payload)| std::cmp::Reverse(payload.meta.version));
    let user = user.or_else(|| {
        let mut specs = owned
            .iter()
            .filter_map(|(name, _)| Some(&view.service_by_name(name)?.spec));
        specs
            .find(|spec| spec.task.container.images().any(|(used, _)| used == image))
            .map(ImageUser::of)
    });
    let stack = user.and_then(|user| view.stack_by_name(user.stack?));
    let own = user.and_then(|user| login_secret(view, registry, Some(user.service)));
    let of_stack = owned.iter().filter(|(name, _)| {
        let other = view.service_by_name(name);
        other
            .zip(stack)
            .is_some_and(|(other, stack)| other.stack.as_ref() == Some(&stack.id))
    });
    let mut logins = Vec::from_iter(own.and_then(|payload| content(view, payload)));
    let limit = logins.len() + MAX_STACK_LOGINS;
    for login in of_stack.filter_map(|(_, payload)| content(view, payload)) {
        if logins.len() < limit && !logins.contains(&login) {
            logins.push(login);
        }
    }
    let shared = login_secret(view, registry, None).and_then(|payload| content(view, payload));
    logins.extend(shared.filter(|login| !logins.contains(login)));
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
