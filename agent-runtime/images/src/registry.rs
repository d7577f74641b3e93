//! The registry client: pulls images from registries and other nodes, pushes them and resolves references.
//!
//! A pull fetches the missing layers in parallel, verifying and unpacking each as it arrives, and then
//! commits atomically. A failed or cancelled pull leaves nothing behind.

mod attempt;
mod auth;
mod certificates;
mod challenge;
mod client;
mod connections;
mod credential;
mod fetch;
mod mirrors;
mod origin;
mod proxy;
mod push;
mod request;
mod scheme;
mod search;
mod settings;
mod signatures;
mod tags;
mod tls_files;
mod transport;
mod trust;
mod upload;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::content::disk::{DiskError, free_bytes};
use crate::image::config::ConfigBlob;
use crate::image::manifest::{
    Descriptor, Document, DocumentError, MAX_DOCUMENT_BYTES, Manifest, parse_config, parse_document,
};
use crate::image::records::{ImageRecord, RecordError};
use crate::image::staging::{CommitError, LayerPlan, NewImage, Staging, plan_layers};
use crate::image::store::ImageStore;
use crate::image::{Digest, ImageEvent, Progress, Reference, blocking, platform};
use crate::unpack::UnpackError;
pub use attempt::RegistryError;
use client::RawManifest;
pub(crate) use client::RegistryClient;
pub use credential::Credential;
use fetch::{BlobDownload, fetch_layer};
pub(crate) use origin::Origin;
pub use origin::{BlobBytes, BlobSource, SourceError};
pub use proxy::Proxies;
pub(crate) use push::Push;
pub use push::PushError;
pub use settings::{CERTS_DIRS, InsecureRegistry, Mirror, RegistrySettingError, RegistrySettings};
pub use tls_files::tls_config;
pub(crate) use transport::next_chunk;

/// Number of layers fetched in parallel, as in Docker. More would only share the same bandwidth.
const PARALLEL_LAYERS: usize = 3;

/// Disk space to leave free while downloading layers.
const RESERVE_BYTES: u64 = 64 << 20;

/// An error from pulling an image.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The request to the registry or to another node failed.
    #[error("cannot pull {reference}")]
    Registry {
        reference: String,
        #[source]
        source: RegistryError,
    },
    /// A manifest or configuration is invalid, or has no variant for this node.
    #[error("cannot pull {reference}")]
    Document {
        reference: String,
        #[source]
        source: DocumentError,
    },
    /// A blob does not match its descriptor.
    #[error("the data received for {reference} is damaged: {digest} has {found}, expected {expected}")]
    Mismatch {
        reference: String,
        digest: Digest,
        expected: String,
        found: String,
    },
    /// A layer is corrupt, malicious or too large.
    #[error("layer {digest} of {reference} cannot be unpacked")]
    Unpack {
        reference: String,
        digest: Digest,
        #[source]
        source: UnpackError,
    },
    /// A file could not be written.
    #[error("cannot store {reference}")]
    Disk {
        reference: String,
        #[source]
        source: DiskError,
    },
    /// The image could not be stored.
    #[error("cannot store {reference}")]
    Commit {
        reference: String,
        #[source]
        source: CommitError,
    },
    /// The metadata could not be read.
    #[error("cannot store the image")]
    Records(#[from] RecordError),
    /// The daemon is stopping, or another layer of the pull failed.
    #[error("the pull was interrupted")]
    Interrupted,
}

/// A pull in progress.
pub(crate) struct Pull {
    pub(crate) store: Arc<ImageStore>,
    pub(crate) origin: Origin,
    pub(crate) reference: Reference,
    pub(crate) progress: Progress,
}

/// The index, manifest and configuration of the image being pulled.
struct ImageDocuments {
    /// The digest that the reference resolved to: of the index if there is one, else of the manifest.
    root_digest: Digest,
    index: Option<Vec<u8>>,
    manifest_bytes: Vec<u8>,
    manifest: Manifest,
    config_bytes: Vec<u8>,
    config: ConfigBlob,
}

impl Pull {
    /// Pulls the image. Returns its record and the digest that the reference resolved to.
    pub(crate) async fn run(self) -> Result<(ImageRecord, Digest), PullError> {
        let documents = self.fetch_documents().await?;
        self.progress.send(ImageEvent::Resolved {
            reference: self.reference.clone(),
            digest: documents.root_digest.clone(),
        });
        let staging = Arc::new(Staging::begin(&self.store).map_err(|source| self.disk_error(source))?);
        let layers: Vec<(Digest, Digest)> = documents
            .manifest
            .layers
            .iter()
            .zip(&documents.config.rootfs.diff_ids)
            .map(|(blob, diff_id)| (blob.digest.clone(), diff_id.clone()))
            .collect();
        let plans = plan_layers(&layers);
        self.fetch_all(&staging, &documents.manifest, &plans).await?;
        self.unpack_rest(&staging, plans).await?;
        let top = documents.root_digest.clone();
        let record = self.commit(staging, documents, layers).await?;
        Ok((record, top))
    }

    /// Fetches and parses a manifest or an index.
    pub(crate) async fn fetch_document(
        &self,
        reference: &Reference,
    ) -> Result<(RawManifest, Document), PullError> {
        let fetched = self.origin.manifest(reference, &self.progress).await;
        let raw = fetched.map_err(|source| PullError::Registry {
            reference: self.reference.familiar(),
            source,
        })?;
        let what = format!("the manifest of {}", reference.familiar());
        let document = parse_document(&raw.bytes, &what).map_err(|source| self.document_error(source))?;
        Ok((raw, document))
    }

    /// Fetches a manifest's configuration and returns it raw and parsed.
    pub(crate) async fn fetch_parsed_config(
        &self,
        manifest: &Manifest,
    ) -> Result<(Vec<u8>, ConfigBlob), PullError> {
        let bytes = self.fetch_config(&manifest.config).await?;
        let what = format!("configuration {}", manifest.config.digest);
        let config = parse_config(&bytes, &what, manifest.layers.len());
        Ok((bytes, config.map_err(|source| self.document_error(source))?))
    }

    /// Fetches the configuration of the image for this machine's platform.
    pub(crate) async fn fetch_host_config(&self) -> Result<ConfigBlob, PullError> {
        Ok(self.fetch_documents().await?.config)
    }

    async fn fetch_documents(&self) -> Result<ImageDocuments, PullError> {
        let (top, document) = self.fetch_document(&self.reference).await?;
        let (index, bytes, manifest) = match document {
            Document::Manifest(manifest) => (None, top.bytes, manifest),
            Document::Index(index) => {
                let chosen = platform::choose(&index.manifests, &platform::host());
                let chosen = &chosen.map_err(|source| self.document_error(source))?.digest;
                let pinned = self.reference.with_digest(chosen.clone());
                let (found, Document::Manifest(manifest)) = self.fetch_document(&pinned).await? else {
                    return Err(self.document_error(DocumentError::Invalid {
                        document: chosen.to_string(),
                        problem: "nested indexes are not supported".to_owned(),
                    }));
                };
                (Some(top.bytes), found.bytes, manifest)
            }
        };
        let (config_bytes, config) = self.fetch_parsed_config(&manifest).await?;
        Ok(ImageDocuments {
            root_digest: top.digest,
            index,
            manifest_bytes: bytes,
            manifest,
            config_bytes,
            config,
        })
    }

    async fn fetch_config(&self, descriptor: &Descriptor) -> Result<Vec<u8>, PullError> {
        if self.store.content.has(&descriptor.digest)
            && let Ok(bytes) = self.store.content.read(&descriptor.digest, MAX_DOCUMENT_BYTES)
        {
            return Ok(bytes);
        }
        let reference = self.reference.familiar();
        if descriptor.size > MAX_DOCUMENT_BYTES {
            let problem = format!("it has {} bytes, more than {MAX_DOCUMENT_BYTES}", descriptor.size);
            let what = format!("configuration {}", descriptor.digest);
            return Err(PullError::Document {
                reference,
                source: DocumentError::Invalid {
                    document: what,
                    problem,
                },
            });
        }
        let fetch = BlobDownload {
            pull: self,
            descriptor,
            stop: &CancellationToken::new(),
            is_layer: false,
        };
        let bytes = fetch.bytes().await?;
        let found = Digest::of(&bytes);
        if found != descriptor.digest {
            let expected = descriptor.digest.to_string();
            let found = found.to_string();
            return Err(PullError::Mismatch {
                reference,
                digest: descriptor.digest.clone(),
                expected,
                found,
            });
        }
        Ok(bytes)
    }

    /// Fetches each missing blob once, and unpacks it if its layer is missing too.
    async fn fetch_all(
        &self,
        staging: &Arc<Staging>,
        manifest: &Manifest,
        plans: &[LayerPlan],
    ) -> Result<(), PullError> {
        let mut missing: BTreeMap<&Digest, (&Descriptor, Option<LayerPlan>)> = BTreeMap::new();
        for (descriptor, plan) in manifest.layers.iter().zip(plans) {
            let unpacked = staging.has_layer(&plan.chain_id);
            if staging.blob_path(&plan.blob).is_some() {
                if unpacked {
                    self.progress.send(ImageEvent::LayerExists {
                        digest: plan.blob.clone(),
                    });
                }
                continue;
            }
            let (_, first) = missing.entry(&descriptor.digest).or_insert((descriptor, None));
            if first.is_none() && !unpacked {
                *first = Some(plan.clone());
            }
        }
        let bytes = missing
            .values()
            .map(|(descriptor, _)| descriptor.size)
            .fold(0, u64::saturating_add);
        let free = free_bytes(self.store.dir()).map_err(|source| self.disk_error(source))?;
        if bytes > 0 && free < bytes.saturating_add(RESERVE_BYTES) {
            return Err(self.disk_error(DiskError::new(
                "write",
                self.store.dir(),
                rustix::io::Errno::NOSPC,
            )));
        }
        let mut announced = BTreeSet::new();
        let in_order = manifest.layers.iter();
        for descriptor in
            in_order.filter(|one| missing.contains_key(&one.digest) && announced.insert(&one.digest))
        {
            self.progress.send(ImageEvent::LayerWaiting {
                digest: descriptor.digest.clone(),
                total: descriptor.size,
            });
        }
        // A failed fetch cancels the others through this token. All fetches are still awaited, so that none
        // is running when the error is returned.
        let stop = CancellationToken::new();
        // Boxed because the compiler cannot prove a stream of closure futures `Send` in a generic caller.
        let mut fetches: Vec<BoxFuture<'_, Result<(), PullError>>> = Vec::with_capacity(missing.len());
        for (descriptor, plan) in missing.into_values() {
            let staging = Arc::clone(staging);
            let stop = &stop;
            fetches.push(Box::pin(async move {
                let fetch = BlobDownload {
                    pull: self,
                    descriptor,
                    stop,
                    is_layer: true,
                };
                let fetched = fetch_layer(fetch, staging, plan).await;
                if fetched.is_err() {
                    stop.cancel();
                }
                fetched
            }));
        }
        let results: Vec<Result<(), PullError>> = futures::stream::iter(fetches)
            .buffer_unordered(PARALLEL_LAYERS)
            .collect()
            .await;
        let (real, interrupted): (Vec<_>, Vec<_>) = results
            .into_iter()
            .filter_map(Result::err)
            .partition(|error| !matches!(error, PullError::Interrupted));
        real.into_iter().chain(interrupted).next().map_or(Ok(()), Err)
    }

    /// Unpacks the layers that `fetch_all` did not: those whose blob was already present, or appears more
    /// than once in the image.
    async fn unpack_rest(&self, staging: &Arc<Staging>, plans: Vec<LayerPlan>) -> Result<(), PullError> {
        let staging = Arc::clone(staging);
        let progress = self.progress.clone();
        let work = move || {
            let mut todo = plans.iter().filter(|plan| !staging.has_layer(&plan.chain_id));
            todo.try_for_each(|plan| {
                let digest = || plan.blob.clone();
                progress.send(ImageEvent::LayerUnpacking { digest: digest() });
                staging.unpack_blob(plan)?;
                progress.send(ImageEvent::LayerDone { digest: digest() });
                Ok(())
            })
        };
        blocking(work)
            .await
            .ok_or(PullError::Interrupted)?
            .map_err(|source| self.commit_error(source))
    }

    async fn commit(
        &self,
        staging: Arc<Staging>,
        documents: ImageDocuments,
        layers: Vec<(Digest, Digest)>,
    ) -> Result<ImageRecord, PullError> {
        self.progress.send(ImageEvent::Committing);
        // When pulling `tag@digest`, do not move the tag: it may refer to a newer image by now.
        let tag = self.reference.digest().is_none().then(|| self.reference.clone());
        let names: Vec<Reference> = tag
            .into_iter()
            .chain([self.reference.with_digest(documents.root_digest.clone())])
            .collect();
        let final_names = names.clone();
        let work = move || -> Result<Vec<ImageRecord>, CommitError> {
            let stage = |bytes: &[u8]| -> Result<Digest, DiskError> {
                let blob = staging.dir().put(bytes)?;
                let digest = blob.digest.clone();
                staging.add_blob(blob);
                Ok(digest)
            };
            let image = NewImage {
                manifest: stage(&documents.manifest_bytes)?,
                config: stage(&documents.config_bytes)?,
                index: documents.index.as_deref().map(stage).transpose()?,
                layers,
                names,
            };
            // The fetches have finished and dropped their clones of the `Arc`, so unwrapping succeeds.
            match Arc::try_unwrap(staging) {
                Ok(staging) => staging.commit(&[image]),
                Err(_) => Err(CommitError::Missing {
                    digest: image.manifest,
                }),
            }
        };
        let committed = blocking(work).await.ok_or(PullError::Interrupted)?;
        let mut records = committed.map_err(|source| self.commit_error(source))?;
        let record = records.pop().ok_or(PullError::Interrupted)?;
        self.progress.send(ImageEvent::Done {
            image: record.manifest.clone(),
            names: final_names,
        });
        Ok(record)
    }

    fn document_error(&self, source: DocumentError) -> PullError {
        PullError::Document {
            reference: self.reference.familiar(),
            source,
        }
    }

    fn disk_error(&self, source: DiskError) -> PullError {
        PullError::Disk {
            reference: self.reference.familiar(),
            source,
        }
    }

    fn commit_error(&self, source: CommitError) -> PullError {
        PullError::Commit {
            reference: self.reference.familiar(),
            source,
        }
    }
}
