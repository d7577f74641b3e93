//! Reads an image's blobs from another node: directly if possible, otherwise through a manager.
//!
//! If a transfer breaks, the leader assigns another source, and the transfer resumes there.

use super::{ImageFetcher, client};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use shoal_api::v1::{self, images_client::ImagesClient};
use shoal_core::error_chain;
use shoal_images::image::{BlobBytes, BlobSource, Digest, Progress, SourceError};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Code, transport::Channel};

/// Timeout for a blob transfer that receives no data. It is then retried on a new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// After this many sources have failed, the rest of the image goes through a manager. The cause may be the path
/// between the nodes, such as a firewall that drops large packets.
const MAX_DIRECT_FAILURES: usize = 2;

/// The source of one copy of an image.
#[derive(Debug)]
pub(super) struct PeerSource {
    fetcher: ImageFetcher,
    image: Digest,
    state: Mutex<SourceState>,
}

#[derive(Debug)]
struct SourceState {
    node: String,
    /// The direct connection to `node`, if there is one.
    direct: Option<Channel>,
    /// The blobs requested since the last failure. A repeated request means that the previous one failed.
    requested: BTreeSet<Digest>,
    /// The nodes used so far, including `node` and those of earlier copies.
    tried: Vec<String>,
}

impl PeerSource {
    /// Creates a source for the first node in `found`, which replaces the `failed` nodes.
    pub(super) async fn new(
        fetcher: ImageFetcher,
        image: Digest,
        found: &v1::ImageFindResponse,
        failed: Vec<String>,
    ) -> Self {
        let mut state = SourceState {
            node: String::new(),
            direct: None,
            requested: BTreeSet::new(),
            tried: failed,
        };
        state.switch(&fetcher, found).await;
        Self {
            fetcher,
            image,
            state: Mutex::new(state),
        }
    }

    /// Returns the nodes tried so far. After a failed copy, each of them has failed.
    pub(super) async fn tried_nodes(&self) -> Vec<String> {
        self.state.lock().await.tried.clone()
    }

    /// Returns the node to read the blob from and the direct connection to it. Replaces a node that has failed.
    async fn route(&self, blob: &Digest) -> (String, Option<Channel>) {
        let mut state = self.state.lock().await;
        if !state.requested.insert(blob.clone()) {
            state.requested = BTreeSet::from([blob.clone()]);
            let found = self
                .fetcher
                .locate(&self.image, &state.tried, &Progress::none())
                .await;
            state.switch(&self.fetcher, &found).await;
        }
        (state.node.clone(), state.direct.clone())
    }
}

impl SourceState {
    /// Switches to the first node in `found`. If there is none, the current node is retried through a manager.
    async fn switch(&mut self, fetcher: &ImageFetcher, found: &v1::ImageFindResponse) {
        self.direct = None;
        let Some(node) = found.nodes.first() else { return };
        let address = &found.source_address;
        if !address.is_empty()
            && self.tried.len() < MAX_DIRECT_FAILURES
            && let (Some(peers), Ok(id)) = (&fetcher.peers, node.parse())
        {
            let connected = peers.connect(&id, address).await.inspect_err(|error| {
                let error = error_chain(error);
                tracing::info!(
                    node,
                    address,
                    error,
                    "cannot connect to the source of an image; using a manager"
                );
            });
            self.direct = connected.ok();
        }
        self.node.clone_from(node);
        self.tried.push(node.clone());
    }
}

impl BlobSource for PeerSource {
    fn read(&self, blob: &Digest, offset: u64) -> BoxFuture<'_, Result<BlobBytes, SourceError>> {
        let blob = blob.clone();
        async move {
            let (node, direct) = self.route(&blob).await;
            let request = v1::ImageReadRequest {
                node: node.clone(),
                blob: Some(v1::ImageBlobRequest {
                    image: self.image.to_string(),
                    blob: blob.to_string(),
                    offset,
                }),
            };
            let failed = |reason: &str, retryable: bool| SourceError {
                message: format!("cannot read from node {node}: {reason}"),
                retryable,
            };
            let is_direct = direct.is_some();
            let mut client = match direct {
                Some(channel) => ImagesClient::new(channel),
                // Use a separate connection, so that a large layer does not block other traffic.
                None => client(self.fetcher.dial.as_ref())
                    .await
                    .map_err(|reason| failed(&reason, true))?,
            };
            let response = timeout(IDLE_TIMEOUT, client.read(request)).await;
            let response = response.map_err(|_elapsed| failed("no answer", true))?;
            let response = response
                .map_err(|status| failed(status.message(), is_retryable(status.code(), is_direct)))?;
            Ok(blob_chunks(response.into_inner()))
        }
        .boxed()
    }
}

/// Returns whether the copy can continue. A manager's refusal is final, but a source may have lost its grant.
fn is_retryable(code: Code, is_direct: bool) -> bool {
    match code {
        Code::PermissionDenied | Code::Unauthenticated => is_direct,
        Code::NotFound => false,
        _ => true,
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
