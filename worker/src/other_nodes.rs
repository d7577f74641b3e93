//! Gets a task's image: from another node of the cluster if one has it, else from its registry.
//!
//! Managers know which nodes have it, and pass the bytes on. While another node fetches the image from its registry, this
//! one waits for it, so that a registry is asked once. Without a manager only the registry is left.

use crate::dial::Dial;
use crate::keeper::chain;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use shoal_agent_runtime::image::{
    BlobBytes, BlobSource, Credential, Digest, ImageEvent, Images, Progress, PullError, Reference,
    SourceError,
};
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, images_client::ImagesClient};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, transport::Channel};

/// Between questions whether another node has the image by now.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// A manager asks nodes for some seconds and may have to find its leader first; then the registry is quicker.
const PATIENCE: Duration = Duration::from_secs(20);

/// A connection that sends nothing for so long is given up for another one.
const SILENCE: Duration = Duration::from_secs(30);

/// The way to the images of other nodes; cheap to clone.
#[derive(Clone)]
pub(crate) struct OtherNodes(Arc<dyn Dial>);

impl std::fmt::Debug for OtherNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OtherNodes")
    }
}

impl OtherNodes {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        Self(dial)
    }

    /// Gets the image with this digest. `reference` names its registry and has the digest, too.
    /// Returns whether the image came from the registry.
    pub(crate) async fn fetch(
        &self,
        images: &Images,
        (reference, digest): (&Reference, &Digest),
        progress: &Progress,
    ) -> Result<bool, PullError> {
        let Some(found) = self.copy(images, (reference, digest), progress).await? else {
            return Ok(false);
        };
        // In memory for this pull alone.
        let login = found.login.map(|login| Credential::from_json(&login.credential));
        images
            .pull_as(reference, login.as_ref(), progress)
            .await
            .map(|_| true)
    }

    /// Copies the image from other nodes. If none provides it, returns the manager's last answer.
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
                    tracing::info!(%reference, reason, "no manager says which nodes have an image: its registry is asked");
                    v1::ImageFindResponse::default()
                }
            };
            if !found.fetched_by.is_empty() {
                let reason = format!("node {} fetches it from its registry", found.fetched_by);
                progress.send(ImageEvent::Waiting { reason });
                sleep(ASK_AGAIN).await;
                continue;
            }
            if found.nodes.is_empty() {
                return Ok(Some(found));
            }
            let holders = Arc::new(Holders {
                dial: Arc::clone(&self.0),
                image: digest.clone(),
                nodes: found.nodes,
                tried: Mutex::default(),
            });
            let copied = images
                .copy(reference, Arc::<Holders>::clone(&holders), progress)
                .await;
            match copied {
                Ok(_) => return Ok(None),
                Err(error) if is_own(&error) => return Err(error),
                Err(error) => {
                    tracing::warn!(%reference, nodes = ?holders.nodes, error = %chain(&error), "an image could not be copied from other nodes");
                    failed.extend(holders.asked());
                }
            }
        }
    }

    /// Returns whether the tag is known to have been resolved by a registry. A copy of an image that another node built or
    /// loaded must not get its tag: it would hide the next build.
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
        let asking = async {
            let mut client = client(self.0.as_ref()).await?;
            let answer = client.find(request).await;
            answer.map_err(|status| status.message().to_owned())
        };
        match timeout(PATIENCE, asking).await {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_elapsed) => Err(format!("no answer within {} s", PATIENCE.as_secs())),
        }
    }
}

/// Would another node's copy fail in the same way?
fn is_own(error: &PullError) -> bool {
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
    let connection = dial.dial().await.map_err(|error| chain(&error))?;
    Ok(ImagesClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
}

/// Nodes that have an image. One is asked until it fails, then the next.
struct Holders {
    dial: Arc<dyn Dial>,
    image: Digest,
    nodes: Vec<String>,
    tried: Mutex<Tried>,
}

#[derive(Debug, Default)]
struct Tried {
    failures: usize,
    /// A blob that is asked for a second time did not come whole.
    blobs: BTreeSet<Digest>,
}

impl std::fmt::Debug for Holders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Holders")
            .field("image", &self.image)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl BlobSource for Holders {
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
            let failed = |reason: String, again: bool| SourceError {
                message: format!("node {node} does not give it: {reason}"),
                retryable: again,
            };
            // A connection of its own: a large layer holds nothing else up.
            let mut client = client(self.dial.as_ref())
                .await
                .map_err(|reason| failed(reason, true))?;
            let answer = timeout(SILENCE, client.read(request)).await;
            let answer = answer.map_err(|_elapsed| failed("no answer".to_owned(), true))?;
            let answer =
                answer.map_err(|status| failed(status.message().to_owned(), self.may_help(&status)))?;
            Ok(bytes(answer.into_inner()))
        }
        .boxed()
    }
}

impl Holders {
    fn choose(&self, blob: &Digest) -> String {
        // A change under the lock leaves it whole.
        let mut tried = self.tried.lock().unwrap_or_else(PoisonError::into_inner);
        if !tried.blobs.insert(blob.clone()) {
            tried.failures += 1;
        }
        let place = tried.failures % self.nodes.len().max(1);
        self.nodes.get(place).cloned().unwrap_or_default()
    }

    /// The nodes that were asked so far, all of which failed if the copy did.
    fn asked(&self) -> impl Iterator<Item = String> {
        let failures = self.tried.lock().unwrap_or_else(PoisonError::into_inner).failures;
        self.nodes.iter().take(failures + 1).cloned()
    }

    /// Another node may have what this one has not; none is given what this node has no right to.
    fn may_help(&self, status: &Status) -> bool {
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => false,
            Code::NotFound => self.nodes.len() > 1,
            _ => true,
        }
    }
}

/// The pieces of a blob; a stream that is silent for too long ends with an error.
fn bytes(stream: tonic::Streaming<v1::ImageBytes>) -> BlobBytes {
    let next = |mut stream: tonic::Streaming<v1::ImageBytes>| async move {
        let piece = match timeout(SILENCE, stream.message()).await {
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(piece))) => Ok(piece.data),
            Ok(Err(status)) => Err(io::Error::other(status.message().to_owned())),
            Err(_elapsed) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "nothing came for too long",
            )),
        };
        Some((piece, stream))
    };
    futures::stream::unfold(stream, next).boxed()
}
