//! Determines an image's registry, and looks up the cluster's stored credentials for it.
//!
//! Credentials are stored as a secret named `login:HOST`, which no container may mount. Managers use them to
//! resolve tags, and pass them to nodes that pull from that registry. Only the runtime parses their content.

use crate::{
    model::{Labels, Payload, PayloadContent, PayloadKey, PayloadKind, PayloadSpec},
    request::Request,
    store::StoreView,
};
use std::sync::Arc;

/// Docker Hub, the default for images that name no registry.
pub const DOCKER_HUB: &str = "docker.io";

/// Name prefix of secrets that hold registry credentials. No other secret name contains a colon.
const LOGIN_PREFIX: &str = "login:";

/// Returns the registry whose credentials the named secret holds, if it is such a secret.
pub fn login_registry(secret: &str) -> Option<&str> {
    secret.strip_prefix(LOGIN_PREFIX)
}

fn login_secret<'a>(view: &'a StoreView, registry: &str) -> Option<&'a Arc<Payload>> {
    view.payload_by_name(PayloadKind::Secret, &format!("{LOGIN_PREFIX}{registry}"))
}

/// Returns the registry host, with its port, of an image reference.
pub fn image_registry(image: &str) -> &str {
    match image.split_once('/') {
        Some(("index.docker.io", _)) => DOCKER_HUB,
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        Some(_) | None => DOCKER_HUB,
    }
}

/// Returns the stored credentials for an image's registry.
pub fn login_for<'a>(view: &'a StoreView, image: &str) -> Option<&'a PayloadContent> {
    let payload = login_secret(view, image_registry(image))?;
    let newest = PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    };
    Some(&view.payload_version(&newest)?.content)
}

/// Returns the request that stores or replaces a registry's credentials.
pub fn store_login_request(view: &StoreView, registry: &str, content: PayloadContent) -> Request {
    match login_secret(view, registry) {
        Some(payload) => Request::UpdatePayload {
            kind: PayloadKind::Secret,
            reference: payload.id.to_string(),
            version: payload.meta.version,
            labels: payload.spec.labels.clone(),
            content: Some(content),
        },
        None => Request::CreatePayload {
            spec: PayloadSpec {
                kind: PayloadKind::Secret,
                name: format!("{LOGIN_PREFIX}{registry}"),
                labels: Labels::new(),
                template: false,
            },
            content,
        },
    }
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
