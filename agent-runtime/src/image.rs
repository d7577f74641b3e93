//! Images of this node: everything that reads, fetches, names, lists and removes them.
//!
//! `Images` is the only door. Blocking work runs on the blocking pool; every operation stages its files in a
//! directory of its own and makes them visible in one commit, so that an error or a crash leaves nothing behind.
//! What containers mount is made by `Snapshots`, which shares this store.

pub(crate) mod changes;
pub(crate) mod config;
#[cfg(test)]
mod crash;
mod digest;
pub(crate) mod find;
pub(crate) mod go_json;
pub(crate) mod manifest;
pub(crate) mod platform;
mod progress;
pub(crate) mod records;
mod reference;
mod remote;
mod remove;
pub(crate) mod staging;
pub(crate) mod store;
mod tidy;
mod types;
mod usage;

#[cfg(test)]
pub(crate) mod tests;

pub use crate::content::BlobError;
pub use crate::content::disk::DiskError;
pub use changes::ChangeError;
pub(crate) use changes::apply as apply_change;
pub use config::{ContainerConfig, ImageConfig, ImageHealthcheck};
pub use digest::{Digest, DigestError};
pub use find::{KnownImage, LookupError};
pub use manifest::DocumentError;
pub use progress::{ImageEvent, Progress};
pub use records::RecordError;
pub use reference::{Reference, ReferenceError};
pub use remote::ResolveError;
pub use remove::ImageRemoveError;
pub use staging::CommitError;
pub use store::StoreError;
pub use tidy::{Pruned, TagError};
pub use types::{
    ImageDetails, ImageGraphDriver, ImageRootfs, ImageSummary, ImagesConfig, ImportSpec, Removed, Resolved,
    StoredImages,
};
pub use usage::{ImageUsage, ImagesUsage};

use std::io::BufReader;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::io::AsyncRead;
use tokio_util::io::SyncIoBridge;

pub use crate::archive::LoadError;
pub use crate::archive::import::ImportError;
pub use crate::archive::save::SaveError;
use crate::registry::Origin;
pub use crate::registry::{
    BlobBytes, BlobSource, CERTS_DIRS, Credential, InsecureRegistry, Mirror, Proxies, PullError, PushError,
    RegistryError, RegistrySettingError, RegistrySettings, SourceError,
};
use crate::snapshot::Snapshots;
use crate::unpack::UnpackLimits;
use remote::Remote;
use store::ImageStore;

/// Read at once from a caller's stream.
const READ_BYTES: usize = 128 << 10;

/// A registry that is silent for so long is not waited for where the image is here: a machine without a network goes on.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(5);

/// The images of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Images {
    store: Arc<ImageStore>,
    snapshots: Snapshots,
    remote: Arc<Remote>,
}

impl Images {
    /// Opens or makes the store, and removes what a crash left.
    ///
    /// # Errors
    /// When another process has it open, its records cannot be read, or the disk fails.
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

    /// The directories of containers.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    pub(crate) fn store(&self) -> Arc<ImageStore> {
        Arc::clone(&self.store)
    }

    /// Returns the settings with which registries are reached.
    #[must_use]
    pub fn registry_settings(&self) -> &RegistrySettings {
        self.client().settings()
    }

    /// Returns the anonymous HTTP client.
    pub(crate) fn client(&self) -> &crate::registry::Registry {
        &self.remote.client
    }

    /// Loads every image of an archive (`docker save` or OCI layout, plain or compressed), all or none.
    ///
    /// # Errors
    /// Says which part of the archive is missing, broken, lying or refused; nothing is left of it then.
    pub async fn load(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        progress: &Progress,
    ) -> Result<Vec<LoadedImage>, LoadError> {
        let (store, progress) = (Arc::clone(&self.store), progress.clone());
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

    /// Makes an image of one layer from the archive of a root file system (plain, gzip or zstd).
    ///
    /// # Errors
    /// Says what in the archive or the changes is wrong; nothing is left of it then.
    pub async fn import(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        spec: ImportSpec,
        progress: &Progress,
    ) -> Result<LoadedImage, ImportError> {
        let (store, progress) = (Arc::clone(&self.store), progress.clone());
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

    /// Removes a name; with an image's last tag, or by its id, the image and what only it used.
    ///
    /// # Errors
    /// When a container uses the image, or an id stands for names in several repositories and `force` is not set.
    pub async fn remove(&self, name: &str, force: bool) -> Result<Vec<Removed>, ImageRemoveError> {
        let (store, name) = (Arc::clone(&self.store), name.to_owned());
        let removed = blocking(move || remove::remove(&store, &name, force)).await;
        removed.unwrap_or(Err(ImageRemoveError::Stopped))
    }

    /// The configuration of the image with this manifest or index digest. Who asks is about to use it, which is noted.
    ///
    /// # Errors
    /// When the image is not on this node or its configuration cannot be read.
    pub async fn config(&self, image: &Digest) -> Result<ImageConfig, LookupError> {
        let (store, image) = (Arc::clone(&self.store), image.clone());
        blocking(move || find::config(&store, &image))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// The stored configuration and manifest of the image with this manifest or index digest, JSON as they came.
    ///
    /// # Errors
    /// When the image is not on this node or its documents cannot be read.
    pub async fn documents(&self, image: &Digest) -> Result<(Vec<u8>, Vec<u8>), LookupError> {
        let (store, image) = (Arc::clone(&self.store), image.clone());
        blocking(move || find::documents(&store, &image))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Every image, by name.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn list(&self) -> Result<Vec<ImageSummary>, LookupError> {
        let store = Arc::clone(&self.store);
        blocking(move || find::list(&store))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// How many images there are, and the bytes of their files.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn stored(&self) -> Result<StoredImages, LookupError> {
        let store = Arc::clone(&self.store);
        blocking(move || find::stored(&store))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// One image, by name, name and digest, or the beginning of its id.
    ///
    /// # Errors
    /// When there is none or more than one.
    pub async fn inspect(&self, name: &str) -> Result<ImageDetails, LookupError> {
        let (store, name) = (Arc::clone(&self.store), name.to_owned());
        blocking(move || find::inspect(&store, &name))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Pulls an image for this node's platform, anonymously. With a digest that is here nothing is asked; the same
    /// reference pulled twice at once is fetched once. Dropping the future stops the pull.
    ///
    /// # Errors
    /// Says what the registry answered or what in the image is wrong; nothing is left of it then.
    pub async fn pull(&self, reference: &Reference, progress: &Progress) -> Result<PulledImage, PullError> {
        self.pull_as(reference, None, progress).await
    }

    /// Like `pull`, as a user who is logged in to the registry.
    ///
    /// # Errors
    /// As `pull`; a login that the registry does not take is named by its user.
    pub async fn pull_as(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
        progress: &Progress,
    ) -> Result<PulledImage, PullError> {
        let origin = Origin::Registry(self.remote.registry_for(credential));
        self.pull_from(reference, origin, progress).await
    }

    /// Like `pull`, from other nodes that have the image instead of the registry. `reference` must have a digest.
    ///
    /// # Errors
    /// Says why no node gave it or what in the image is wrong; nothing is left of it then.
    pub async fn copy(
        &self,
        reference: &Reference,
        nodes: Arc<dyn BlobSource>,
        progress: &Progress,
    ) -> Result<PulledImage, PullError> {
        self.pull_from(reference, Origin::Nodes(nodes), progress).await
    }

    /// Sends an image of this node to the registry that the name stands for, as a user who is logged in there if
    /// `credential` says so; its digest.
    ///
    /// # Errors
    /// Says what the registry answered. The image keeps its names.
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
        let (store, made) = (Arc::clone(&self.store), stored.clone());
        let image = blocking(move || crate::building::compressed(&store, &made)).await;
        let image = image.ok_or(PushError::Interrupted)??;
        if image != stored {
            // Nobody needs the other one, unless a container has it.
            drop(self.remove_unused(vec![(stored, SystemTime::now())]).await);
        }
        let push = crate::registry::Push {
            store: &self.store,
            registry: self.remote.registry_for(credential),
            reference,
            progress,
        };
        Box::pin(push.run(&image)).await?;
        // From here on the registry has it: the name with the digest says so, as after a pull.
        let (store, name) = (Arc::clone(&self.store), reference.with_digest(image.clone()));
        let noted = blocking(move || tidy::note_pushed(&store, &name)).await;
        noted.ok_or(PushError::Interrupted)?.map_err(LookupError::from)?;
        Ok(image)
    }

    /// Whether a registry takes a login; nothing is kept of it.
    ///
    /// # Errors
    /// When it does not, or cannot be asked.
    pub async fn check_login(&self, registry: &str, credential: &Credential) -> Result<(), RegistryError> {
        let client = self.remote.registry_for(Some(credential));
        client.check_login(registry).await
    }

    /// The tags that the repository of a reference has at its registry, as a user who is logged in there if `credential`
    /// says so.
    ///
    /// # Errors
    /// Says what the registry answered.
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
        let turn = self.remote.turn(reference);
        let _turn = turn.lock().await;
        if let Some(digest) = reference.digest() {
            let (store, wanted) = (Arc::clone(&self.store), digest.clone());
            let here = blocking(move || store.image_by_digest(&wanted))
                .await
                .ok_or(PullError::Interrupted)??;
            if let Some(record) = here.filter(|record| {
                record
                    .layers
                    .iter()
                    .all(|layer| self.store.has_layer(&layer.chain_id))
            }) {
                self.store.note_use(&record.manifest);
                return Ok(PulledImage {
                    id: record.config,
                    digest: record.manifest,
                    resolved: digest.clone(),
                });
            }
        }
        let (store, reference, progress) = (Arc::clone(&self.store), reference.clone(), progress.clone());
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

    /// Opens a blob of an image that is on this node, for another node. `image` is its manifest's or index's digest.
    ///
    /// # Errors
    /// When the image is not here, or has no such blob.
    pub async fn open_blob(&self, image: &Digest, blob: &Digest) -> Result<std::fs::File, LookupError> {
        let (store, image, blob) = (Arc::clone(&self.store), image.clone(), blob.clone());
        blocking(move || find::open_blob(&store, &image, &blob))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// What a reference stands for: on this node, else at its registry. A tag that was pulled is asked for at the
    /// registry again, and stands for what is here only if that does not answer. Nothing is pulled.
    ///
    /// # Errors
    /// When neither knows it, or the registry cannot be asked.
    pub async fn resolve(&self, reference: &Reference) -> Result<Resolved, ResolveError> {
        self.resolve_as(reference, None).await
    }

    /// Like `resolve`, as a user who is logged in to the registry.
    ///
    /// # Errors
    /// As `resolve`.
    pub async fn resolve_as(
        &self,
        reference: &Reference,
        credential: Option<&Credential>,
    ) -> Result<Resolved, ResolveError> {
        let Some(known) = self.known(reference).await? else {
            let failed = |source| ResolveError::Registry {
                reference: reference.familiar(),
                source,
            };
            let registry = self.remote.registry_for(credential);
            let digest = registry.resolve(reference).await.map_err(failed)?;
            return Ok(Resolved { digest, local: false });
        };
        let now = match known.may_have_moved {
            true => self
                .moved_to(reference, credential)
                .await
                .unwrap_or_else(|| known.digest.clone()),
            false => known.digest.clone(),
        };
        Ok(Resolved {
            local: now == known.digest,
            digest: now,
        })
    }

    /// What a reference stands for on this node as other nodes can use it, without asking a registry.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn known(&self, reference: &Reference) -> Result<Option<KnownImage>, LookupError> {
        let (store, reference) = (Arc::clone(&self.store), reference.clone());
        blocking(move || find::resolve_shared(&store, &reference))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// What the registry has for a tag now, if it says so soon.
    async fn moved_to(&self, reference: &Reference, credential: Option<&Credential>) -> Option<Digest> {
        let registry = self.remote.registry_for(credential);
        let asked = tokio::time::timeout(REGISTRY_PATIENCE, registry.resolve_once(reference)).await;
        let failure = match asked {
            Ok(Ok(digest)) => return Some(digest),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {REGISTRY_PATIENCE:?}"),
        };
        tracing::info!(%reference, failure, "a tag is taken for the image on this node: its registry does not say");
        None
    }

    /// What a reference stands for on this node, without asking a registry.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn resolve_local(&self, reference: &Reference) -> Result<Option<Digest>, LookupError> {
        let (store, reference) = (Arc::clone(&self.store), reference.clone());
        blocking(move || find::resolve(&store, &reference))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }
}

/// An image that a load or import brought in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
    pub names: Vec<Reference>,
}

/// An image that a pull brought in or found here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulledImage {
    /// Docker's image id.
    pub id: Digest,
    /// The digest of the manifest for this node's platform.
    pub digest: Digest,
    /// What the reference stands for: that manifest, or the index that lists it.
    pub resolved: Digest,
}

/// Runs blocking work on the pool for it; `None` when the daemon is stopping. A panic goes on in the caller.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => Some(value),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_cancelled) => None,
        },
    }
}
