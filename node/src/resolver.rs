//! Resolves image references to digests for the manager's control service, using this node's images first and
//! the registry second.

use shoal_core::model::Platform;
use shoal_images::image::{Credential, Images, Reference, ResolveError as Failed};
use shoal_manager::{ImageResolver, ResolveError, ResolvedImage};
use std::time::Duration;

/// How long a request to create a service waits for the registry.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// An `ImageResolver` backed by this node's image store.
#[derive(Debug)]
pub(crate) struct NodeResolver {
    images: Images,
}

impl NodeResolver {
    pub(crate) fn new(images: Images) -> Self {
        Self { images }
    }

    async fn platforms(&self, reference: &str) -> Vec<Platform> {
        let inspected = self.images.inspect(reference).await;
        inspected.map_or_else(
            |_absent| Vec::new(),
            |details| {
                vec![Platform {
                    os: details.os,
                    arch: details.architecture,
                }]
            },
        )
    }
}

#[tonic::async_trait]
impl ImageResolver for NodeResolver {
    async fn is_local(&self, reference: &str) -> bool {
        let Ok(reference) = reference.parse() else {
            return false;
        };
        matches!(self.images.resolve_local(&reference).await, Ok(Some(_)))
    }

    async fn resolve(&self, reference: &str, login: Option<&[u8]>) -> Result<ResolvedImage, ResolveError> {
        let parsed: Reference = reference.parse().map_err(|error| ResolveError {
            message: crate::error_chain(&error),
            hint: "an image reference has the form repository[:tag] or repository@sha256:…".to_owned(),
        })?;
        let login = login.map(Credential::from_json);
        let resolving = self.images.resolve_as(&parsed, login.as_ref());
        let resolved = match tokio::time::timeout(RESOLVE_TIMEOUT, resolving).await {
            Ok(resolved) => resolved.map_err(|error| to_resolve_error(&error))?,
            Err(_) => {
                return Err(ResolveError {
                    message: format!(
                        "the registry of image {reference} did not answer within {RESOLVE_TIMEOUT:?}"
                    ),
                    hint: "load the image on this node with shoal image load, or try again".to_owned(),
                });
            }
        };
        let platforms = if resolved.local {
            self.platforms(reference).await
        } else {
            Vec::new()
        };
        Ok(ResolvedImage {
            digest: resolved.digest.to_string(),
            platforms,
        })
    }
}

fn to_resolve_error(error: &Failed) -> ResolveError {
    ResolveError {
        message: crate::error_chain(error),
        hint: "check the name and tag; load it with shoal image load, or name a plain HTTP registry with --insecure-registry".to_owned(),
    }
}
