//! Resolves image references to digests for the manager's control service, using this node's images first and
//! the registry second.

use shoal_core::error_chain;
use shoal_core::model::Platform;
use shoal_images::image::{Credential, ImagePlatform, Images, Reference, ResolveError as Failed};
use shoal_manager::{ImageResolver, ResolveError, ResolvedImage};
use std::time::Duration;

/// How long a request to create a service waits for the registry.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long that request additionally waits for the image's platform list. The service can be created without
/// the list.
const PLATFORMS_TIMEOUT: Duration = Duration::from_secs(8);

/// An `ImageResolver` backed by this node's image store.
#[derive(Debug)]
pub(crate) struct NodeResolver {
    images: Images,
}

impl NodeResolver {
    pub(crate) fn new(images: Images) -> Self {
        Self { images }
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
            message: error_chain(&error),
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
        // This lookup is local, so it fails for an image that is only in the registry. The list is then
        // empty.
        let platforms = self.images.platforms(&resolved.digest).await;
        Ok(ResolvedImage {
            digest: resolved.digest.to_string(),
            platforms: to_model(platforms.unwrap_or_default()),
        })
    }

    async fn registry_volumes(
        &self,
        reference: &str,
        digest: &str,
        login: Option<&[u8]>,
    ) -> Option<Vec<String>> {
        let pinned = reference
            .parse::<Reference>()
            .ok()?
            .with_digest(digest.parse().ok()?);
        let login = login.map(Credential::from_json);
        let found = self.images.registry_volumes(&pinned, login.as_ref()).await;
        found.inspect_err(|error| tracing::warn!(reference, %error, "cannot read the image's volumes from its registry")).ok().map(Vec::from_iter)
    }

    async fn registry_platforms(&self, reference: &str, digest: &str, login: Option<&[u8]>) -> Vec<Platform> {
        let (Ok(reference), Ok(digest)) = (reference.parse::<Reference>(), digest.parse()) else {
            return Vec::new();
        };
        let pinned = reference.with_digest(digest);
        let login = login.map(Credential::from_json);
        let lookup = self.images.registry_platforms(&pinned, login.as_ref());
        let failure = match tokio::time::timeout(PLATFORMS_TIMEOUT, lookup).await {
            Ok(Ok(platforms)) => return to_model(platforms),
            Ok(Err(error)) => error_chain(&error),
            Err(_) => format!("no response within {PLATFORMS_TIMEOUT:?}"),
        };
        tracing::warn!(%reference, failure, "cannot read the image's platforms from its registry");
        Vec::new()
    }
}

fn to_model(platforms: Vec<ImagePlatform>) -> Vec<Platform> {
    let convert = |ImagePlatform { os, arch }| Platform { os, arch };
    platforms.into_iter().map(convert).collect()
}

fn to_resolve_error(error: &Failed) -> ResolveError {
    ResolveError {
        message: error_chain(error),
        hint: "check the name and tag; load it with shoal image load, or name a plain HTTP registry with --insecure-registry".to_owned(),
    }
}
