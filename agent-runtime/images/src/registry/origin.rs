//! The source of a pull: the image's registry, or other nodes that have the image.
//!
//! Blobs are requested from nodes by digest only. The [`BlobSource`] chooses the node and may choose another
//! one on each retry. All data is verified against its digest.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use super::attempt::{AttemptError, RegistryError, backoff, unreachable};
use super::client::{RawManifest, RegistryClient};
use crate::image::manifest::MAX_DOCUMENT_BYTES;
use crate::image::{Digest, Progress, Reference};

/// A stream of a blob's bytes.
pub type BlobBytes = BoxStream<'static, io::Result<Bytes>>;

/// A source of one image's blobs on other nodes.
pub trait BlobSource: std::fmt::Debug + Send + Sync + 'static {
    /// Streams a blob from `offset`.
    fn read(&self, blob: &Digest, offset: u64) -> BoxFuture<'_, Result<BlobBytes, SourceError>>;
}

/// An error from fetching a blob from a node.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SourceError {
    /// The node that was tried and its error.
    pub message: String,
    /// Whether a retry may succeed.
    pub retryable: bool,
}

#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a pull has one, and most are registries"
)]
pub(crate) enum Origin {
    Registry(RegistryClient),
    Nodes(Arc<dyn BlobSource>),
}

impl Origin {
    /// Fetches a manifest or index and verifies its digest.
    pub(super) async fn manifest(
        &self,
        reference: &Reference,
        progress: &Progress,
    ) -> Result<RawManifest, RegistryError> {
        let nodes = match self {
            Self::Registry(registry) => return registry.manifest(reference, progress).await,
            Self::Nodes(nodes) => nodes,
        };
        let mut failures = 0;
        loop {
            match manifest_from_nodes(nodes.as_ref(), reference).await {
                Ok(fetched) => return Ok(fetched),
                Err(error) => backoff(error.into(), &mut failures, None, progress).await?,
            }
        }
    }

    /// Streams a blob from `offset`. Also returns the actual start offset.
    pub(super) async fn blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, BlobBytes), AttemptError> {
        match self {
            Self::Registry(registry) => registry.blob(reference, digest, offset).await,
            Self::Nodes(nodes) => Ok((offset, nodes.read(digest, offset).await?)),
        }
    }

    /// Returns the error for a connection that broke in the middle of a blob.
    pub(super) fn broken(&self, reference: &Reference, source: io::Error) -> AttemptError {
        match self {
            Self::Registry(_) => unreachable(reference, source),
            Self::Nodes(_) => {
                retryable_error(format!("the copy from another node was interrupted: {source}")).into()
            }
        }
    }
}

impl From<SourceError> for AttemptError {
    fn from(error: SourceError) -> Self {
        Self {
            retryable: error.retryable,
            ..Self::permanent(error.into())
        }
    }
}

fn retryable_error(message: String) -> SourceError {
    SourceError {
        message,
        retryable: true,
    }
}

async fn manifest_from_nodes(
    nodes: &dyn BlobSource,
    reference: &Reference,
) -> Result<RawManifest, SourceError> {
    let Some(digest) = reference.digest() else {
        let message = format!("expected a digest to ask other nodes for, found {reference}");
        return Err(SourceError {
            message,
            retryable: false,
        });
    };
    let mut stream = nodes.read(digest, 0).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk.map_err(|error| retryable_error(error.to_string()))?);
        if bytes.len() as u64 > MAX_DOCUMENT_BYTES {
            let message = format!("a node sends more than {MAX_DOCUMENT_BYTES} bytes as manifest {digest}");
            return Err(retryable_error(message));
        }
    }
    let found = Digest::of(&bytes);
    if found != *digest {
        return Err(retryable_error(format!(
            "a node sends {found} as manifest {digest}"
        )));
    }
    Ok(RawManifest { bytes, digest: found })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::fixtures::{TarBuilder, docker_save};
    use crate::image::tests::{load, open};
    use crate::image::{ImageEvent, Images, LookupError, PullError};

    /// A node that has the image. The first connection for each large blob breaks halfway.
    #[derive(Debug)]
    struct FakePeer {
        images: Images,
        image: Digest,
        reads: AtomicU32,
        /// Whether to corrupt the data.
        corrupt: bool,
    }

    impl BlobSource for FakePeer {
        fn read(&self, blob: &Digest, offset: u64) -> BoxFuture<'_, Result<BlobBytes, SourceError>> {
            let blob = blob.clone();
            Box::pin(async move {
                let file = self.images.open_blob(&self.image, &blob).await;
                let file = file.map_err(|error| SourceError {
                    message: error.to_string(),
                    retryable: false,
                })?;
                self.reads.fetch_add(1, Ordering::Relaxed);
                let size = file.metadata().unwrap().len();
                let breaks = size > 1 << 20 && offset == 0;
                let mut bytes = vec![0; usize::try_from(size - offset).unwrap() / if breaks { 2 } else { 1 }];
                file.read_exact_at(&mut bytes, offset).unwrap();
                if self.corrupt {
                    bytes[0] ^= 1;
                }
                let broken = breaks.then(|| Err(io::Error::other("cable pulled")));
                let chunks = [Ok(Bytes::from(bytes))].into_iter().chain(broken);
                Ok(futures::stream::iter(chunks).boxed())
            })
        }
    }

    async fn fake_peer(scratch: &tempfile::TempDir, corrupt: bool) -> Arc<FakePeer> {
        let images = open(scratch.path()).await;
        let big: Vec<u8> = (0..600_000_u32).flat_map(u32::to_le_bytes).collect();
        let layers = [
            TarBuilder::new().file("big", &big).end(),
            TarBuilder::new().file("small", b"small").end(),
        ];
        let loaded = load(&images, docker_save(&layers, &["app:1"])).await;
        Arc::new(FakePeer {
            image: loaded.expect("load")[0].digest.clone(),
            images,
            reads: AtomicU32::new(0),
            corrupt,
        })
    }

    #[tokio::test]
    async fn copy_from_node_resumes_after_broken_connection() {
        let peer_dir = tempfile::tempdir().unwrap();
        let local_dir = tempfile::tempdir().unwrap();
        let source = fake_peer(&peer_dir, false).await;
        let images = open(local_dir.path()).await;
        let name: Reference = "app:1".parse().unwrap();
        let pinned = name.with_digest(source.image.clone());
        let (progress, events) = Progress::channel();
        let copied = images
            .copy(&pinned, source.clone(), &progress)
            .await
            .expect("copy");
        assert_eq!(copied.resolved, source.image);
        drop(progress);
        let events: Vec<ImageEvent> = events.collect().await;
        let failures = |event: &&ImageEvent| matches!(event, ImageEvent::Retrying { reason, .. } if reason.contains("cable pulled"));
        assert_eq!(events.iter().filter(failures).count(), 1, "{events:?}");
        let documents = images.documents(&source.image).await.unwrap();
        assert_eq!(documents, source.images.documents(&source.image).await.unwrap());
        // Five reads: the manifest, the configuration, the small layer, and two for the interrupted large
        // layer.
        assert_eq!(source.reads.load(Ordering::Relaxed), 5);
        images
            .copy(&pinned, source.clone(), &Progress::none())
            .await
            .expect("copy again");
        assert_eq!(
            source.reads.load(Ordering::Relaxed),
            5,
            "a present image should not be fetched again"
        );
    }

    #[tokio::test]
    async fn copy_rejects_corrupt_or_missing_blobs() {
        let peer_dir = tempfile::tempdir().unwrap();
        let local_dir = tempfile::tempdir().unwrap();
        let source = fake_peer(&peer_dir, true).await;
        let images = open(local_dir.path()).await;
        let name: Reference = "app:1".parse().unwrap();
        let copied = images
            .copy(
                &name.with_digest(source.image.clone()),
                source.clone(),
                &Progress::none(),
            )
            .await;
        assert!(matches!(&copied, Err(PullError::Registry { .. })), "{copied:?}");
        assert!(images.list().await.unwrap().is_empty());
        let result = source
            .images
            .open_blob(&source.image, &Digest::of(b"other"))
            .await;
        assert!(matches!(result, Err(LookupError::NoBlob { .. })), "{result:?}");
        let unnamed = images.copy(&name, source, &Progress::none()).await;
        assert!(unnamed.is_err(), "copying should require a digest");
    }
}
