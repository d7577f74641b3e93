//! Fetches a task's image from another node of the cluster if one has it, otherwise from its registry.
//!
//! The leader knows which nodes have an image and assigns one as the source. While another node pulls the image,
//! this one waits, so that the registry is contacted only once. Without a manager, the registry is the only
//! source.

mod source;

use crate::session::dial::Dial;
use shoal_api::call::Peers;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, images_client::ImagesClient};
use shoal_core::error_chain;
use shoal_images::image::{Credential, Digest, ImageEvent, Images, Progress, PullError, Reference};
use source::PeerSource;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// Interval between checks whether another node has finished pulling the image.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for asking a manager which nodes have an image. The manager may need to find its leader and then
/// query nodes for several seconds. After this time, pulling from the registry is faster.
const FIND_TIMEOUT: Duration = Duration::from_secs(20);

/// Fetches images from other nodes or registries. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ImageFetcher {
    dial: Arc<dyn Dial>,
    peers: Option<Peers>,
    /// One lock per image that is being fetched. Unused entries are pruned.
    locks: Arc<Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>>,
}

impl std::fmt::Debug for ImageFetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ImageFetcher")
    }
}

impl ImageFetcher {
    pub(crate) fn new(dial: Arc<dyn Dial>, peers: Option<Peers>) -> Self {
        Self {
            dial,
            peers,
            locks: Arc::default(),
        }
    }

    /// Fetches the image with this digest. `reference` names its registry and includes the digest. Returns
    /// whether the image came from the registry.
    pub(crate) async fn fetch(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<bool, PullError> {
        let Some(_guard) = self.lock_missing(images, digest).await else {
            return Ok(false);
        };
        let fetching = async {
            let Some(found) = self
                .copy_from_nodes(images, (reference, digest), progress)
                .await?
            else {
                return Ok(false);
            };
            // The credential is kept in memory only, for this pull.
            let login = found.login.map(|login| Credential::from_json(&login.credential));
            let pulled = images.pull_as(reference, login.as_ref(), progress).await;
            pulled.map(|_| true)
        };
        let fetched = fetching.await;
        self.report(digest, fetched.is_ok());
        fetched
    }

    /// Copies the image from other nodes, and returns whether any of them provided it.
    pub(crate) async fn copy(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<bool, PullError> {
        let Some(_guard) = self.lock_missing(images, digest).await else {
            return Ok(true);
        };
        let copied = self.copy_from_nodes(images, (reference, digest), progress).await;
        self.report(digest, matches!(copied, Ok(None)));
        Ok(copied?.is_none())
    }

    /// Asks a manager whether a registry resolved this tag to this digest. If another node built or loaded
    /// the image instead, the local copy must stay untagged, or the tag would hide the next build of that
    /// name.
    pub(crate) async fn is_registry_tag(&self, tagged: &Reference, digest: &Digest) -> bool {
        let request = v1::ImageFindRequest {
            image: digest.to_string(),
            tag: tagged.to_string(),
            ..v1::ImageFindRequest::default()
        };
        self.find(request)
            .await
            .is_ok_and(|found| found.tag_is_from_registry)
    }

    /// Waits for other fetches of the image, so that a node is assigned one source however many tasks it has.
    /// Returns `None` if the image is present by then.
    async fn lock_missing(&self, images: &Images, digest: &Digest) -> Option<OwnedMutexGuard<()>> {
        let lock = {
            // Ignoring a poisoned lock is safe: the entries are independent.
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(digest).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(digest.clone(), Arc::downgrade(&lock));
            lock
        };
        let guard = lock.lock_owned().await;
        images.config(digest).await.is_err().then_some(guard)
    }

    /// Copies the image from other nodes and returns `None`. If no node provides it, returns the manager's
    /// last response.
    async fn copy_from_nodes(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<Option<v1::ImageFindResponse>, PullError> {
        let mut failed = Vec::new();
        loop {
            let found = self.locate(digest, &failed, progress).await;
            if found.nodes.is_empty() {
                return Ok(Some(found));
            }
            let source = Box::pin(PeerSource::new(self.clone(), digest.clone(), &found, failed));
            let source = Arc::new(source.await);
            let copied = images
                .copy(reference, Arc::<PeerSource>::clone(&source), progress)
                .await;
            match copied {
                Ok(_) => return Ok(None),
                Err(error) if is_local_error(&error) => return Err(error),
                Err(error) => {
                    failed = source.tried_nodes().await;
                    tracing::warn!(%reference, nodes = ?failed, error = %error_chain(&error), "cannot copy an image from other nodes");
                }
            }
        }
    }

    /// Waits until the leader assigns a source other than the `failed` nodes, or has none. The leader limits
    /// how long another node's transfer or pull can delay this.
    async fn locate(&self, image: &Digest, failed: &[String], progress: &Progress) -> v1::ImageFindResponse {
        let request = v1::ImageFindRequest {
            image: image.to_string(),
            failed: failed.to_vec(),
            assign: true,
            tag: String::new(),
        };
        loop {
            let found = self.find(request.clone()).await.unwrap_or_else(|reason| {
                tracing::info!(%image, reason, "cannot locate the image through a manager");
                v1::ImageFindResponse::default()
            });
            if found.busy {
                let reason = "waiting for a node that can send it".to_owned();
                progress.send(ImageEvent::Waiting { reason });
            } else if !found.fetched_by.is_empty() {
                let reason = format!("node {} fetches it from its registry", found.fetched_by);
                progress.send(ImageEvent::Waiting { reason });
                sleep(POLL_INTERVAL).await;
            } else {
                return found;
            }
        }
    }

    /// Reports the end of a fetch in the background. If the report is lost, the leader infers the outcome from
    /// the task's state.
    fn report(&self, image: &Digest, succeeded: bool) {
        let dial = Arc::clone(&self.dial);
        let image = image.to_string();
        tokio::spawn(timeout(FIND_TIMEOUT, async move {
            if let Ok(mut client) = client(dial.as_ref()).await {
                drop(client.finish(v1::ImageFinishRequest { image, succeeded }).await);
            }
        }));
    }

    async fn find(&self, request: v1::ImageFindRequest) -> Result<v1::ImageFindResponse, String> {
        let call = async {
            let mut client = client(self.dial.as_ref()).await?;
            let response = client.find(request).await;
            response.map_err(|status| status.message().to_owned())
        };
        match timeout(FIND_TIMEOUT, call).await {
            Ok(response) => response.map(tonic::Response::into_inner),
            Err(_elapsed) => Err(format!("no answer within {} s", FIND_TIMEOUT.as_secs())),
        }
    }
}

/// Returns whether the error is local, so that copying from another node would fail too.
fn is_local_error(error: &PullError) -> bool {
    match error {
        PullError::Disk { .. }
        | PullError::Commit { .. }
        | PullError::Records(_)
        | PullError::Interrupted => true,
        PullError::Registry { .. }
        | PullError::Document { .. }
        | PullError::Mismatch { .. }
        | PullError::Unpack { .. } => false,
    }
}

async fn client(dial: &dyn Dial) -> Result<ImagesClient<Channel>, String> {
    let connection = dial.dial().await.map_err(|error| error_chain(&error))?;
    Ok(ImagesClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
}
