//! The shared state of the image store, and its garbage collection.
//!
//! The records are authoritative: a blob or layer directory that no image, lease or running operation refers
//! to is garbage, whether a removal or a crash left it. Commits and garbage collection are mutually
//! exclusive.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::digest::Digest;
use super::records::{ImageRecord, RecordError, Records};
use crate::content::BlobStore;
use crate::content::crash_point::step;
use crate::content::disk::{DiskError, DiskResult};
use crate::content::list_digests;
use crate::snapshot::lease;
use crate::snapshot::probe::{ProbeError, probe_once};
use crate::unpack::UnpackLimits;

/// The state shared by images and snapshots.
#[derive(Debug)]
pub(crate) struct ImageStore {
    dir: PathBuf,
    pub(crate) content: BlobStore,
    pub(crate) records: Records,
    pub(crate) limits: UnpackLimits,
    /// Reference counts of the blobs and layers that running operations use.
    pins: Mutex<HashMap<Digest, usize>>,
    commit: Mutex<()>,
}

/// An error from opening the store or collecting garbage.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Records(#[from] RecordError),
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

impl ImageStore {
    /// Opens or creates the store in `dir` and removes leftovers of a crash.
    pub(crate) fn open(dir: &Path, limits: UnpackLimits) -> Result<Self, StoreError> {
        std::fs::create_dir_all(dir).on("create", dir)?;
        // Open the database first. Its lock keeps this process from cleaning up a store that another one
        // uses.
        let open = || Records::open(&dir.join("meta")).and_then(|records| records.images().map(|_| records));
        let records = match open() {
            Err(error) if error.is_damage() => {
                tracing::error!(%error, "setting the images aside; they are fetched again");
                set_aside(dir)?;
                open()?
            }
            opened => opened?,
        };
        let content = BlobStore::open(dir)?;
        probe_once(dir, &content)?;
        let store = Self {
            dir: dir.to_owned(),
            content,
            records,
            limits,
            pins: Mutex::new(HashMap::new()),
            commit: Mutex::new(()),
        };
        for sub in [store.layers_dir(), store.containers_dir(), store.empty_dir()] {
            std::fs::create_dir_all(&sub).on("create", &sub)?;
        }
        store.collect_garbage()?;
        Ok(store)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn layers_dir(&self) -> PathBuf {
        self.dir.join("layers")
    }

    pub(crate) fn containers_dir(&self) -> PathBuf {
        self.dir.join("containers")
    }

    /// Returns the lower directory for an image without layers.
    pub(crate) fn empty_dir(&self) -> PathBuf {
        self.dir.join("empty")
    }

    pub(crate) fn layer_dir(&self, chain_id: &Digest) -> PathBuf {
        self.layers_dir().join(chain_id.hex())
    }

    pub(crate) fn has_layer(&self, chain_id: &Digest) -> bool {
        self.layer_dir(chain_id).is_dir()
    }

    /// Returns the image with this manifest or index digest.
    pub(crate) fn image_by_digest(&self, digest: &Digest) -> Result<Option<ImageRecord>, RecordError> {
        if let Some(image) = self.records.image(digest)? {
            return Ok(Some(image));
        }
        Ok(self
            .records
            .images()?
            .into_iter()
            .find(|image| image.indexes.contains(digest)))
    }

    /// Returns the unpacked size of each stored layer, by chain ID.
    pub(crate) fn layer_sizes(&self) -> Result<HashMap<Digest, u64>, RecordError> {
        let layers = self.records.images()?.into_iter().flat_map(|image| image.layers);
        Ok(layers.map(|layer| (layer.chain_id, layer.bytes)).collect())
    }

    /// Protects `digests` from garbage collection until the guard is dropped.
    pub(crate) fn pin(self: &Arc<Self>, digests: impl IntoIterator<Item = Digest>) -> Pins {
        let mut guard = Pins {
            store: Arc::clone(self),
            digests: Vec::new(),
        };
        guard.add(digests);
        guard
    }

    /// Takes the lock that serialises commits and garbage collection.
    pub(crate) fn commit_lock(&self) -> MutexGuard<'_, ()> {
        lock(&self.commit)
    }

    /// Removes all unreferenced blobs and layers.
    pub(crate) fn collect_garbage(&self) -> Result<(), StoreError> {
        let guard = self.commit_lock();
        let garbage = self.unreferenced()?;
        let has_garbage = !garbage.is_empty();
        let mut discarded = Vec::new();
        // Rename before deleting, so that a crash cannot leave a partial layer under a valid name.
        for path in garbage {
            match self.content.discard(&path) {
                Err(DiskError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {}
                result => discarded.push(result?),
            }
        }
        if has_garbage {
            step("remove.3-hidden");
        }
        drop(guard);
        drop(discarded);
        Ok(())
    }

    fn unreferenced(&self) -> Result<Vec<PathBuf>, StoreError> {
        let mut blobs: BTreeSet<Digest> = BTreeSet::new();
        let mut layers: BTreeSet<Digest> = BTreeSet::new();
        for image in self.records.images()? {
            blobs.extend([image.manifest, image.config]);
            blobs.extend(image.indexes);
            for layer in image.layers {
                blobs.insert(layer.blob);
                layers.insert(layer.chain_id);
            }
        }
        for (_, lease) in lease::list(&self.containers_dir())? {
            layers.extend(lease.layers().cloned());
        }
        let pins = lock(&self.pins);
        let keep =
            |digest: &Digest, set: &BTreeSet<Digest>| set.contains(digest) || pins.contains_key(digest);
        let mut garbage = Vec::new();
        for entry in self.content.list()? {
            match entry {
                Ok(digest) if keep(&digest, &blobs) => {}
                Ok(digest) => garbage.push(self.content.path(&digest)),
                Err(path) => garbage.push(path),
            }
        }
        for entry in list_digests(&self.layers_dir())? {
            match entry {
                Ok(digest) if keep(&digest, &layers) => {}
                Ok(digest) => garbage.push(self.layer_dir(&digest)),
                Err(path) => garbage.push(path),
            }
        }
        Ok(garbage)
    }
}

/// Renames a damaged database, and the blobs that garbage collection would delete without it. They may be an image's only copy.
fn set_aside(dir: &Path) -> Result<(), DiskError> {
    for path in ["blobs", "meta"]
        .map(|name| dir.join(name))
        .into_iter()
        .filter(|path| path.exists())
    {
        let aside = path.with_extension("damaged");
        if aside.exists() {
            std::fs::remove_dir_all(&aside).on("remove", &aside)?;
        }
        std::fs::rename(&path, aside).on("rename", &path)?;
    }
    Ok(())
}

/// A guard that protects digests from garbage collection.
#[derive(Debug)]
pub(crate) struct Pins {
    store: Arc<ImageStore>,
    digests: Vec<Digest>,
}

impl Pins {
    pub(crate) fn add(&mut self, digests: impl IntoIterator<Item = Digest>) {
        let mut pins = lock(&self.store.pins);
        for digest in digests {
            *pins.entry(digest.clone()).or_default() += 1;
            self.digests.push(digest);
        }
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        let mut pins = lock(&self.store.pins);
        for digest in &self.digests {
            if let Some(count) = pins.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    pins.remove(digest);
                }
            }
        }
    }
}

/// Locks `mutex`, ignoring poisoning: the protected data stays consistent even after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
