//! The node's image store: loading, pulling, tagging, listing and removing images.
//!
//! [`Images`] is the entry point. Blocking work runs on the blocking pool. Each operation stages its files in
//! a private directory and publishes them in one commit, so an error or a crash leaves nothing behind.
//! Container root file systems are managed by `Snapshots`, which shares the store.

pub(crate) mod changes;
pub(crate) mod config;
#[cfg(test)]
mod crash;
mod digest;
pub(crate) mod find;
pub mod go_json;
pub(crate) mod manifest;
mod overrides;
pub(crate) mod platform;
mod progress;
mod prune;
pub(crate) mod records;
mod reference;
mod remote;
mod remove;
pub(crate) mod staging;
pub(crate) mod store;
mod types;
mod usage;
mod variants;

#[cfg(test)]
pub(crate) mod tests;

pub use crate::content::BlobError;
pub use changes::ChangeError;
pub use changes::apply_all as apply_changes;
pub use config::{ContainerConfig, ImageConfig, ImageHealthcheck};
pub use digest::{Digest, DigestError};
pub use find::{LocalImage, LookupError};
pub use manifest::DocumentError;
pub use progress::{ImageEvent, Progress};
pub use prune::{PruneReport, TagError};
pub use records::RecordError;
pub use reference::{Reference, ReferenceError};
pub use remote::ResolveError;
pub use remove::ImageRemoveError;
use remove::RemoveMode;
pub use staging::CommitError;
pub use store::StoreError;
pub use types::{
    ImageDetails, ImageGraphDriver, ImageRootfs, ImageSummary, ImagesConfig, ImportSpec, RemovalEvent,
    ResolvedImage, StoredImages,
};
pub use usage::{ImageUsage, ImagesUsage};
pub use variants::ImagePlatform;

use std::io::BufReader;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncRead;
use tokio_util::io::SyncIoBridge;

pub use crate::archive::LoadError;
pub use crate::archive::import::ImportError;
pub use crate::archive::save::SaveError;
use crate::registry::Origin;
pub use crate::registry::tls_config;
pub use crate::registry::{
    BlobBytes, BlobSource, CERTS_DIRS, Credential, InsecureRegistry, Mirror, Proxies, PullError, PushError,
    RegistryError, RegistrySettingError, RegistrySettings, SourceError,
};
use crate::snapshot::Snapshots;
use crate::unpack::UnpackLimits;
use remote::Remote;
use store::ImageStore;

/// Buffer size for reading a caller's stream.
const READ_BYTES: usize = 128 << 10;

/// Timeout for re-resolving a tag whose image is already on this node, so that an offline node keeps working.
const TAG_REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The images of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Images {
    store: Arc<ImageStore>,
    snapshots: Snapshots,
    remote: Arc<Remote>,
}

impl Images {
    /// Opens or creates the store and removes leftovers of a crash.
    ///
    /// # Errors
    /// Fails if another process has the store open, its metadata cannot be read, or on an I/O error.
    pub async fn open(config: ImagesConfig) -> Result<Self, StoreError> {
        let dir = config.dir.clone();
        let opened = blocking(move || ImageStore::open(&dir, UnpackLimits::default())).await;
        let store = Arc::new(opened.unwrap_or_else(|| Err(StoreError::Stopped))?);
        Ok(Self {
            snapshots: Snapshots::new(Arc::clone(&store)),
            store,
            remote: Arc::new(Remote::new(config.registries)),
        })
    }

    /// Returns the container snapshots that share this store.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    pub(crate) fn store(&self) -> Arc<ImageStore> {
        Arc::clone(&self.store)
    }

    /// Returns the registry settings.
    #[must_use]
    pub fn registry_settings(&self) -> &RegistrySettings {
        self.client().settings()
    }

    /// Returns the anonymous HTTP client.
    pub(crate) fn client(&self) -> &crate::registry::RegistryClient {
        &self.remote.client
    }

    /// Atomically loads all images of an archive (`docker save` or OCI layout, optionally compressed).
    ///
    /// # Errors
    /// Fails if the archive is incomplete, corrupt or unsafe. Nothing is left behind.
    pub async fn load(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        progress: &Progress,
    ) -> Result<Vec<LoadedImage>, LoadError> {
        let store = Arc::clone(&self.store);
        let progress = progress.clone();
        let archive = BufReader::with_capacity(READ_BYTES, SyncIoBridge::new(archive));
        let loaded = blocking(move || crate::archive::load(&store, archive, &progress)).await;
        let loaded = loaded.unwrap_or(Err(LoadError::Stopped))?;
        let images = loaded.into_iter().map(|(record, names)| LoadedImage {
            id: record.config,
            digest: record.manifest,
            names,
        });
        Ok(images.collect())
    }

    /// Creates a single-layer image from a root file system archive (plain, gzip or zstd).
    ///
    /// # Errors
    /// Fails if the archive or a change is invalid. Nothing is left behind.
    pub async fn import(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        spec: ImportSpec,
        progress: &Progress,
    ) -> Result<LoadedImage, ImportError> {
        let store = Arc::clone(&self.store);
        let progress = progress.clone();
        let archive = BufReader::with_capacity(READ_BYTES, SyncIoBridge::new(archive));
        let names = spec.reference.iter().cloned().collect();
        let work = move || crate::archive::import::import(&store, archive, &spec, &progress);
        let record = blocking(work).await.unwrap_or(Err(ImportError::Stopped))?;
        Ok(LoadedImage {
            id: record.config,
            digest: record.manifest,
            names,
        })
    }

    /// Removes an image name. If `name` is the image's last tag or its ID, also removes the image and its
    /// unshared layers. With `force`, the last tag of an image in use is removed and the image stays.
    ///
    /// # Errors
    /// Fails if a container uses the image, or if an ID has names in several repositories and `force` is not
    /// set.
    pub async fn remove(&self, name: &str, force: bool) -> Result<Vec<RemovalEvent>, ImageRemoveError> {
        let mode = if force {
            RemoveMode::Force
        } else {
            RemoveMode::Checked
        };
        self.remove_with(name, mode).await
    }

    /// Removes the names that `remove` would, but keeps the image.
    ///
    /// # Errors
    /// Fails if the image is missing.
    pub async fn remove_names(&self, name: &str) -> Result<Vec<RemovalEvent>, ImageRemoveError> {
        self.remove_with(name, RemoveMode::NamesOnly).await
    }

    async fn remove_with(&self, name: &str, mode: RemoveMode) -> Result<Vec<RemovalEvent>, ImageRemoveError> {
        let store = Arc::clone(&self.store);
        let name = name.to_owned();
        let removed = blocking(move || remove::remove(&store, &name, mode)).await;
        removed.unwrap_or(Err(ImageRemoveError::Stopped))
    }

    /// Returns the configuration of the image with this manifest or index digest, and marks the image as
    /// used.
    ///
    /// # Errors
    /// Fails if the image is missing or its configuration cannot be read.
    pub async fn config(&self, image: &Digest) -> Result<ImageConfig, LookupError> {
        let store = Arc::clone(&self.store);
        let image = image.clone();
        blocking(move || find::config(&store, &image))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Returns the raw configuration and manifest of the image with this manifest or index digest.
    ///
    /// # Errors
    /// Fails if the image is missing or its documents cannot be read.
    pub async fn documents(&self, image: &Digest) -> Result<(Vec<u8>, Vec<u8>), LookupError> {
        let store = Arc::clone(&self.store);
        let image = image.clone();
        blocking(move || find::documents(&store, &image))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Lists all images, sorted by name.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn list(&self) -> Result<Vec<ImageSummary>, LookupError> {
        let store = Arc::clone(&self.store);
        blocking(move || find::list(&store))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Returns the number of images and their total size.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn stored(&self) -> Result<StoredImages, LookupError> {
        let store = Arc::clone(&self.store);
        blocking(move || find::stored(&store))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Returns the details of an image, given its reference or an ID prefix.
    ///
    /// # Errors
    /// Fails if no image or more than one matches.
    pub async fn inspect(&self, name: &str) -> Result<ImageDetails, LookupError> {
        let store = Arc::clone(&self.store);
        let name = name.to_owned();
        blocking(move || find::inspect(&store, &name))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Pulls an image anonymously for this node's platform.
    ///
    /// A digest that is already present causes no request. Concurrent pulls of one reference are serialised,
    /// so it is downloaded once. Dropping the future cancels the pull.
    ///
    /// # Errors
    /// Fails on a registry error or an invalid image. Nothing is left behind.
    pub async fn pull(&self, reference: &Reference, progress: &Progress) -> Result<PulledImage, PullError> {
        self.pull_as(reference, None, progress).await
    }

    /// Like `pull`, with an optional registry credential.
    ///
    /// # Errors
    /// As for `pull`. If the credential is rejected, the error names its user.
    pub async fn pull_as(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
        progress: &Progress,
    ) -> Result<PulledImage, PullError> {
        let origin = Origin::Registry(self.remote.registry_for(credential));
        self.pull_from(reference, origin, progress).await
    }

    /// Like `pull`, but fetches from other nodes. `reference` must have a digest.
    ///
    /// # Errors
    /// Fails if no node provides the image or it is invalid. Nothing is left behind.
    pub async fn copy(
        &self,
        reference: &Reference,
        nodes: Arc<dyn BlobSource>,
        progress: &Progress,
    ) -> Result<PulledImage, PullError> {
        self.pull_from(reference, Origin::Nodes(nodes), progress).await
    }

    /// Pushes a local image to the registry in `reference` and returns its manifest digest. The tags of an
    /// uncompressed image move to a compressed one, and the original stays for the caller to remove.
    ///
    /// # Errors
    /// Fails on a registry error. The image keeps its names.
    pub async fn push(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
        progress: &Progress,
    ) -> Result<Digest, PushError> {
        if reference.digest().is_some() {
            let reference = reference.familiar();
            return Err(PushError::Digest { reference });
        }
        let found = self.resolve_local(reference).await?;
        let stored = found.ok_or_else(|| LookupError::NotFound {
            name: reference.familiar(),
        })?;
        let store = Arc::clone(&self.store);
        let image = blocking(move || crate::building::compress_image(&store, &stored)).await;
        let image = image.ok_or(PushError::Interrupted)??;
        let push = crate::registry::Push {
            store: &self.store,
            registry: self.remote.registry_for(credential),
            reference,
            progress,
        };
        Box::pin(push.run(&image)).await?;
        // Record the repo digest, as a pull does.
        let store = Arc::clone(&self.store);
        let name = reference.with_digest(image.clone());
        let recorded = blocking(move || prune::record_pushed(&store, &name)).await;
        recorded
            .ok_or(PushError::Interrupted)?
            .map_err(LookupError::from)?;
        Ok(image)
    }

    /// Checks that a registry accepts a credential, without storing it.
    ///
    /// # Errors
    /// Fails if the credential is rejected or the registry is unreachable.
    pub async fn check_login(&self, registry: &str, credential: &Credential) -> Result<(), RegistryError> {
        let client = self.remote.registry_for(Some(credential));
        client.check_login(registry).await
    }

    /// Searches a registry for repositories and returns its JSON response.
    ///
    /// # Errors
    /// Fails on a registry error, also if the registry has no search.
    pub async fn search(
        &self,
        registry: &str,
        term: &str,
        limit: u32,
        credential: Option<&Credential>,
    ) -> Result<Vec<u8>, RegistryError> {
        self.remote
            .registry_for(credential)
            .search(registry, term, limit)
            .await
    }

    /// Lists the tags of the repository of `reference` at its registry.
    ///
    /// # Errors
    /// Fails on a registry error.
    pub async fn tags(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
    ) -> Result<Vec<String>, RegistryError> {
        self.remote.registry_for(credential).tags(reference).await
    }

    async fn pull_from(
        &self,
        reference: &Reference,
        origin: Origin,
        progress: &Progress,
    ) -> Result<PulledImage, PullError> {
        let pull_lock = self.remote.pull_lock(reference);
        let _guard = pull_lock.lock().await;
        if let Some(digest) = reference.digest() {
            let store = Arc::clone(&self.store);
            let requested = digest.clone();
            let local = blocking(move || store.image_by_digest(&requested))
                .await
                .ok_or(PullError::Interrupted)??;
            if let Some(record) = local.filter(|record| {
                record
                    .layers
                    .iter()
                    .all(|layer| self.store.has_layer(&layer.chain_id))
            }) {
                self.store.mark_used(&record.manifest);
                return Ok(PulledImage {
                    id: record.config,
                    digest: record.manifest,
                    resolved: digest.clone(),
                });
            }
        }
        let store = Arc::clone(&self.store);
        let reference = reference.clone();
        let progress = progress.clone();
        let pull = crate::registry::Pull {
            store,
            origin,
            reference,
            progress,
        };
        let (record, resolved) = Box::pin(pull.run()).await?;
        Ok(PulledImage {
            id: record.config,
            digest: record.manifest,
            resolved,
        })
    }

    /// Opens a blob of a local image to serve it to another node. `image` is a manifest or index digest.
    ///
    /// # Errors
    /// Fails if the image is missing or has no such blob.
    pub async fn open_blob(&self, image: &Digest, blob: &Digest) -> Result<std::fs::File, LookupError> {
        let store = Arc::clone(&self.store);
        let image = image.clone();
        let blob = blob.clone();
        blocking(move || find::open_blob(&store, &image, &blob))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Resolves a reference to a digest without pulling: locally if possible, otherwise at its registry.
    ///
    /// A tag that was pulled is resolved at the registry again. The local digest is used only if that fails.
    ///
    /// # Errors
    /// Fails if the image is not local and the registry does not have it or is unreachable.
    pub async fn resolve(&self, reference: &Reference) -> Result<ResolvedImage, ResolveError> {
        self.resolve_as(reference, None).await
    }

    /// Like `resolve`, with an optional registry credential.
    ///
    /// # Errors
    /// As for `resolve`.
    pub async fn resolve_as(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
    ) -> Result<ResolvedImage, ResolveError> {
        let Some(known) = self.resolve_shared(reference).await? else {
            let failed = |source| ResolveError::Registry {
                reference: reference.familiar(),
                source,
            };
            let registry = self.remote.registry_for(credential);
            let digest = registry.resolve(reference).await.map_err(failed)?;
            return Ok(ResolvedImage { digest, local: false });
        };
        let current = if known.may_have_moved {
            self.refresh_tag(reference, credential)
                .await
                .unwrap_or_else(|| known.digest.clone())
        } else {
            known.digest.clone()
        };
        Ok(ResolvedImage {
            local: current == known.digest,
            digest: current,
        })
    }

    /// Resolves a reference locally to a digest that other nodes can use, without contacting a registry.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn resolve_shared(&self, reference: &Reference) -> Result<Option<LocalImage>, LookupError> {
        let store = Arc::clone(&self.store);
        let reference = reference.clone();
        blocking(move || find::resolve_shared(&store, &reference))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Returns the tag's current digest at the registry, or `None` on an error or after
    /// [`TAG_REFRESH_TIMEOUT`].
    async fn refresh_tag(&self, reference: &Reference, credential: Option<&Credential>) -> Option<Digest> {
        let registry = self.remote.registry_for(credential);
        let response = tokio::time::timeout(TAG_REFRESH_TIMEOUT, registry.resolve_once(reference)).await;
        let failure = match response {
            Ok(Ok(digest)) => return Some(digest),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {TAG_REFRESH_TIMEOUT:?}"),
        };
        tracing::info!(%reference, failure, "cannot resolve the tag at its registry; using the local image");
        None
    }

    /// Resolves a reference to a local manifest digest, without contacting a registry.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn resolve_local(&self, reference: &Reference) -> Result<Option<Digest>, LookupError> {
        let store = Arc::clone(&self.store);
        let reference = reference.clone();
        blocking(move || find::resolve(&store, &reference))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }
}

/// An image that was loaded or imported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
    pub names: Vec<Reference>,
}

/// An image that was pulled or was already present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulledImage {
    /// Docker's image id.
    pub id: Digest,
    /// The digest of the manifest for this node's platform.
    pub digest: Digest,
    /// The digest that the reference resolved to: that manifest, or the index that lists it.
    pub resolved: Digest,
}

/// Runs `work` on the blocking pool. Returns `None` if the runtime is shutting down. Panics propagate to the
/// caller.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => Some(value),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_cancelled) => None,
        },
    }
}
