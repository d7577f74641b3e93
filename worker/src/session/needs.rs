//! Asks a manager which of this node's volumes and images the cluster needs.
//!
//! Every prune, removal and garbage collection on the node does so first. No response is cached, since a deploy can
//! outdate it at any time.

use crate::session::board::Board;
use crate::session::dial::Dial;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, needs_client::NeedsClient};
use shoal_core::error_chain;
use shoal_images::image::{Digest, Images, LookupError, Reference};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for a manager's response. It allows for an election and for lookups in registries.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason why the cluster's needs are unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NeedsError {
    #[error("cannot ask a manager which volumes and images the cluster needs: {0}")]
    NoManager(String),
    #[error(transparent)]
    Images(#[from] LookupError),
}

/// The node's client of the `Needs` service. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterNeeds {
    dial: Arc<dyn Dial>,
    images: Images,
}

impl std::fmt::Debug for ClusterNeeds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterNeeds")
    }
}

impl ClusterNeeds {
    pub(crate) fn new(dial: Arc<dyn Dial>, images: Images) -> Self {
        Self { dial, images }
    }

    /// Returns the needs for those of `volumes` that have one.
    pub(crate) async fn volumes(&self, volumes: Vec<String>) -> Result<Vec<v1::Need>, NeedsError> {
        let request = v1::NeedsRequest {
            volumes,
            ..v1::NeedsRequest::default()
        };
        Ok(self.check(request).await?.volumes)
    }

    /// Returns how long the node keeps a deleted volume, unless the manager does not say.
    pub(crate) async fn trash_period(&self) -> Result<Option<Duration>, NeedsError> {
        let response = self.check(v1::NeedsRequest::default()).await?;
        Ok(response.trash_period_ns.map(Duration::from_nanos))
    }

    /// Returns the needed images by manifest digest. Services do not need those of `pulled` that their registry
    /// still has.
    pub(crate) async fn images(
        &self,
        pulled: &BTreeSet<Digest>,
    ) -> Result<BTreeMap<Digest, v1::Need>, NeedsError> {
        let manifests = self.images.manifests_by_digest().await?;
        let mut request = v1::NeedsRequest::default();
        for (digest, manifest) in &manifests {
            request.images.push(digest.to_string());
            request
                .pulled_images
                .extend(pulled.contains(manifest).then(|| digest.to_string()));
        }
        let mut needs = self.check(request).await?.images;
        // An image can have several digests and names, and the last need wins.
        needs.sort_by_key(|need| need.blocks_removal);
        let mut needed = BTreeMap::new();
        for need in needs {
            let manifest = self.resolve(&manifests, &need.name).await?;
            needed.extend(manifest.map(|manifest| (manifest, need)));
        }
        Ok(needed)
    }

    /// Like `images`, but adds the images of this node's unfinished tasks, whether or not they have a container yet.
    pub(crate) async fn required_images(
        &self,
        board: &Board,
        pulled: &BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, NeedsError> {
        let mut required: BTreeSet<Digest> = self.images(pulled).await?.into_keys().collect();
        let mut names = BTreeSet::new();
        for posted in board.all().iter().filter(|it| !it.report.state.is_terminal()) {
            let images = posted.task.spec.container.images();
            names.extend(images.map(|(name, digest)| digest.unwrap_or(name).to_owned()));
        }
        let manifests = self.images.manifests_by_digest().await?;
        for name in names {
            required.extend(self.resolve(&manifests, &name).await?);
        }
        Ok(required)
    }

    /// Returns the manifest digest of the local image with this digest or name.
    async fn resolve(
        &self,
        manifests: &BTreeMap<Digest, Digest>,
        name: &str,
    ) -> Result<Option<Digest>, LookupError> {
        match (name.parse::<Digest>(), name.parse::<Reference>()) {
            (Ok(digest), _) => Ok(manifests.get(&digest).cloned()),
            (Err(_), Ok(reference)) => self.images.resolve_local(&reference).await,
            (Err(_), Err(_)) => Ok(None),
        }
    }

    async fn check(&self, request: v1::NeedsRequest) -> Result<v1::NeedsResponse, NeedsError> {
        let call = async {
            let connection = self.dial.dial().await;
            let connection = connection.map_err(|error| NeedsError::NoManager(error_chain(&error)))?;
            let mut client =
                NeedsClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
            match client.check(request).await {
                Ok(response) => Ok(response.into_inner()),
                Err(status) => Err(NeedsError::NoManager(status.message().to_owned())),
            }
        };
        let late = |_| NeedsError::NoManager(format!("no response within {} s", CHECK_TIMEOUT.as_secs()));
        timeout(CHECK_TIMEOUT, call).await.map_err(late)?
    }
}
