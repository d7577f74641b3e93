//! The interface through which the control service resolves image references.
//!
//! `node` implements it with the worker's runtime: local images first, then the registry. It is called
//! outside the leader loop, once per create or update, and the result is pinned in the revision.

use shoal_core::model::Platform;

/// A resolved image reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedImage {
    /// `sha256:…` of the OCI index or manifest.
    pub digest: String,
    /// The image's platforms; empty if unknown.
    pub platforms: Vec<Platform>,
}

/// The reason why a reference could not be resolved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ResolveError {
    /// What was searched for, where, and the result.
    pub message: String,
    /// A suggested next step; may be empty.
    pub hint: String,
}

#[tonic::async_trait]
pub trait ImageResolver: Send + Sync + 'static {
    /// Resolves a reference. `login` is the cluster's stored login for the image's registry, as supplied by a
    /// client.
    async fn resolve(&self, reference: &str, login: Option<&[u8]>) -> Result<ResolvedImage, ResolveError>;
    /// Returns the platforms of a resolved image that is only in its registry, or none if the lookup fails.
    async fn registry_platforms(&self, reference: &str, digest: &str, login: Option<&[u8]>) -> Vec<Platform>;
    /// Returns the `VOLUME` paths of a resolved image that is only in its registry, unless the lookup fails.
    async fn registry_volumes(
        &self,
        reference: &str,
        digest: &str,
        login: Option<&[u8]>,
    ) -> Option<Vec<String>>;
    /// Returns whether this node has an image with this name. If not, other nodes are queried before the
    /// registry.
    async fn is_local(&self, reference: &str) -> bool;
}
