//! Fetches a task's image from another node of the cluster if one has it, otherwise from its registry.
//!
//! Managers know which nodes have an image and relay the bytes. While another node pulls the image, this one
//! waits, so that the registry is contacted only once. Without a manager, the registry is the only source.

use crate::dial::Dial;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, images_client::ImagesClient};
use shoal_core::error_chain;
use shoal_images::image::{
    BlobBytes, BlobSource, Credential, Digest, ImageEvent, Images, Progress, PullError, Reference,
    SourceError,
};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, transport::Channel};

/// Interval between checks whether another node has finished pulling the image.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for asking a manager which nodes have an image. The manager may need to find its leader and then
/// query nodes for several seconds. After this time, pulling from the registry is faster.
const FIND_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a blob transfer that receives no data. It is then retried on a new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches images from other nodes or registries. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ImageFetcher(Arc<dyn Dial>);

impl std::fmt::Debug for ImageFetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ImageFetcher")
    }
}

impl ImageFetcher {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        Self(dial)
    }

    /// Fetches the image with this digest. `reference` names its registry and includes the digest. Returns
    /// whether the image came from the registry.
    pub(crate) async fn fetch(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<bool, PullError> {
        let Some(found) = self.copy(images, (reference, digest), progress).await? else {
            return Ok(false);
        };
        // The credential is kept in memory only, for this pull.
        let login = found.login.map(|login| Credential::from_json(&login.credential));
        images
            .pull_as(reference, login.as_ref(), progress)
            .await
            .map(|_| true)
    }

    /// Copies the image from other nodes and returns `None`. If no node provides it, returns the manager's
    /// last response.
    pub(crate) async fn copy(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<Option<v1::ImageFindResponse>, PullError> {
        let mut failed = Vec::new();
        loop {
            let found = match self.find(digest, &failed, "").await {
                Ok(found) => found,
                Err(reason) => {
                    tracing::info!(%reference, reason, "cannot locate the image through a manager; using its registry");
                    v1::ImageFindResponse::default()
                }
            };
            if !found.fetched_by.is_empty() {
                let reason = format!("node {} fetches it from its registry", found.fetched_by);
                progress.send(ImageEvent::Waiting { reason });
                sleep(POLL_INTERVAL).await;
                continue;
            }
            if found.nodes.is_empty() {
                return Ok(Some(found));
            }
            let source = Arc::new(PeerSource {
                dial: Arc::clone(&self.0),
                image: digest.clone(),
                nodes: found.nodes,
                attempts: Mutex::default(),
            });
            let copied = images
                .copy(reference, Arc::<PeerSource>::clone(&source), progress)
                .await;
            match copied {
                Ok(_) => return Ok(None),
                Err(error) if is_local_error(&error) => return Err(error),
                Err(error) => {
                    tracing::warn!(%reference, nodes = ?source.nodes, error = %error_chain(&error), "cannot copy an image from other nodes");
                    failed.extend(source.tried_nodes());
                }
            }
        }
    }

    /// Asks a manager whether a registry resolved this tag to this digest. If another node built or loaded
    /// the image instead, the local copy must stay untagged, or the tag would hide the next build of that
    /// name.
    pub(crate) async fn is_registry_tag(&self, tagged: &Reference, digest: &Digest) -> bool {
        let found = self.find(digest, &[], &tagged.to_string()).await;
        found.is_ok_and(|found| found.tag_is_from_registry)
    }

    async fn find(
        &self,
        image: &Digest,
        failed: &[String],
        tag: &str,
    ) -> Result<v1::ImageFindResponse, String> {
        let request = v1::ImageFindRequest {
            image: image.to_string(),
            failed: failed.to_vec(),
            tag: tag.to_owned(),
        };
        let call = async {
            let mut client = client(self.0.as_ref()).await?;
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

/// The nodes that have an image. Each is used until it fails, then the next.
struct PeerSource {
    dial: Arc<dyn Dial>,
    image: Digest,
    nodes: Vec<String>,
    attempts: Mutex<Attempts>,
}

#[derive(Debug, Default)]
struct Attempts {
    failures: usize,
    /// Blobs requested so far. A repeated request means that the previous transfer failed.
    blobs: BTreeSet<Digest>,
}

impl std::fmt::Debug for PeerSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerSource")
            .field("image", &self.image)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl BlobSource for PeerSource {
    fn read(&self, blob: &Digest, offset: u64) -> BoxFuture<'_, Result<BlobBytes, SourceError>> {
        let node = self.choose(blob);
        let request = v1::ImageReadRequest {
            node: node.clone(),
            blob: Some(v1::ImageBlobRequest {
                image: self.image.to_string(),
                blob: blob.to_string(),
                offset,
            }),
        };
        async move {
            let failed = |reason: String, retryable: bool| SourceError {
                message: format!("cannot read from node {node}: {reason}"),
                retryable,
            };
            // Use a separate connection, so that a large layer does not block other traffic.
            let mut client = client(self.dial.as_ref())
                .await
                .map_err(|reason| failed(reason, true))?;
            let response = timeout(IDLE_TIMEOUT, client.read(request)).await;
            let response = response.map_err(|_elapsed| failed("no answer".to_owned(), true))?;
            let response =
                response.map_err(|status| failed(status.message().to_owned(), self.is_retryable(&status)))?;
            Ok(blob_chunks(response.into_inner()))
        }
        .boxed()
    }
}

impl PeerSource {
    fn choose(&self, blob: &Digest) -> String {
        // Ignoring a poisoned lock is safe: every update leaves the state consistent.
        let mut attempts = self.attempts.lock().unwrap_or_else(PoisonError::into_inner);
        if !attempts.blobs.insert(blob.clone()) {
            attempts.failures += 1;
        }
        let index = attempts.failures % self.nodes.len().max(1);
        self.nodes.get(index).cloned().unwrap_or_default()
    }

    /// Returns the nodes tried so far. After a failed copy, each of them has failed.
    fn tried_nodes(&self) -> impl Iterator<Item = String> {
        let failures = self
            .attempts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .failures;
        self.nodes.iter().take(failures + 1).cloned()
    }

    /// Returns whether a retry may succeed. Another node may have a missing blob, but permission errors are
    /// final.
    fn is_retryable(&self, status: &Status) -> bool {
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => false,
            Code::NotFound => self.nodes.len() > 1,
            _ => true,
        }
    }
}

/// Returns the chunks of a blob. The stream ends with an error if it is idle for too long.
fn blob_chunks(stream: tonic::Streaming<v1::ImageBytes>) -> BlobBytes {
    let next = |mut stream: tonic::Streaming<v1::ImageBytes>| async move {
        let chunk = match timeout(IDLE_TIMEOUT, stream.message()).await {
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(chunk))) => Ok(chunk.data),
            Ok(Err(status)) => Err(io::Error::other(status.message().to_owned())),
            Err(_elapsed) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for data",
            )),
        };
        Some((chunk, stream))
    };
    futures::stream::unfold(stream, next).boxed()
}
