//! Container snapshots: the image's layers plus a writable upper directory.
//!
//! The runtime prepares a snapshot when it creates a container and releases it on removal. Nothing is mounted
//! here; the overlay is mounted in the container's own mount namespace. A lease file, created atomically with
//! the directories, keeps the image from being removed.

pub(crate) mod layers;
pub(crate) mod lease;
pub(crate) mod probe;
pub mod view;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Permissions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::content::crash_point::step;
use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::{clear_directory, open_directory};
use crate::content::{StageDir, sync_directory};
use crate::image::records::{ImageRecord, RecordError};
use crate::image::store::ImageStore;
use crate::image::{Digest, blocking};
use crate::unpack::copy_attributes;
pub use layers::ContainerLayers;
use lease::{Lease, MountedImage};

/// Timeout for taking a snapshot's lock. A child forked by another thread holds a copy of every lock until
/// its `exec`, so a released lock may stay busy briefly.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Lock timeout for a snapshot that outlives its container. It is longer because the next container may be
/// created while the previous one's shim is still exiting.
const PERSISTENT_LOCK_TIMEOUT: Duration = Duration::from_secs(15);

pub use probe::ProbeError;

/// Number of released snapshots deleted in parallel. More would slow down starting containers.
const PARALLEL_DELETIONS: usize = 2;

/// Describes the snapshot to prepare.
#[derive(Debug, Clone)]
pub struct SnapshotRequest {
    /// 64 lowercase hexadecimal digits: the ID of the container or of its persistent layer.
    pub id: String,
    /// The manifest or index digest of the image that provides the root file system.
    pub image: Digest,
    /// Additional images that the container mounts.
    pub mounted: Vec<Digest>,
    /// Whether the snapshot outlives its container.
    pub persistent: bool,
    /// Whether its files must survive a power failure.
    pub durable: bool,
}

/// The directories of a container's overlay mount.
#[derive(Debug)]
pub struct Rootfs {
    /// Layer directories, topmost first; never empty (an image without layers gets an empty directory).
    pub lowers: Vec<PathBuf>,
    /// The container's writable layer.
    pub upper: PathBuf,
    /// The overlay's work directory, empty, on the same file system as `upper`.
    pub work: PathBuf,
    /// The layers of each image mounted in the container, topmost first, keyed by the requested digest. The
    /// last one is an empty directory, because overlayfs needs at least two.
    pub mounted: BTreeMap<Digest, Vec<PathBuf>>,
    /// An exclusive `flock` on the snapshot, held until all duplicates of this descriptor are closed. Pass a
    /// duplicate to the process that lives as long as the mount, so that `upper` cannot be mounted twice.
    pub lock: File,
}

/// An error from preparing, releasing or listing snapshots.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The id is not 64 hexadecimal digits.
    #[error("{id:?} is not a container id: expected 64 lowercase hexadecimal digits")]
    ContainerId { id: String },
    /// The image is not on this node.
    #[error("image {image} is not on this node; pull or load it first")]
    NoImage { image: Digest },
    /// A layer's directory is missing.
    #[error("layer {layer} of image {image} is missing from the disk; remove the image and fetch it again")]
    NoLayer { image: Digest, layer: Digest },
    /// A snapshot with this ID exists for a different image.
    #[error("container {container} was made from image {has}, not from {wanted}")]
    OtherImage {
        container: String,
        has: Digest,
        wanted: Digest,
    },
    /// A snapshot with this ID exists, but was created without one of the images that the request mounts.
    #[error("container {container} was made without image {wanted}, which it is to mount")]
    OtherMount { container: String, wanted: Digest },
    /// The upper directory is mounted by another process.
    #[error("the files of container {container} are in use by a running process")]
    InUse { container: String },
    /// A file operation failed.
    #[error("cannot prepare or remove the files of a container")]
    Disk(#[from] DiskError),
    /// The metadata could not be read or written.
    #[error("cannot record the use of an image")]
    Records(#[from] RecordError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// Creates and removes container snapshots. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Snapshots {
    store: Arc<ImageStore>,
    /// Limits the background deletions of released snapshots.
    deletion_permits: Arc<Semaphore>,
    deletions: TaskTracker,
}

impl Snapshots {
    pub(crate) fn new(store: Arc<ImageStore>) -> Self {
        Self {
            store,
            deletion_permits: Arc::new(Semaphore::new(PARALLEL_DELETIONS)),
            deletions: TaskTracker::new(),
        }
    }

    /// Prepares the snapshot of a container from the image with this manifest or index digest. Idempotent: an
    /// existing snapshot of the same image is reused with its files.
    ///
    /// # Errors
    /// Fails if the image is missing, the snapshot is in use or belongs to another image, or on an I/O error.
    /// Nothing new is left behind.
    pub async fn prepare(&self, image: &Digest, container_id: &str) -> Result<Rootfs, SnapshotError> {
        let request = SnapshotRequest {
            id: container_id.to_owned(),
            image: image.clone(),
            mounted: Vec::new(),
            persistent: false,
            durable: false,
        };
        self.prepare_with(request).await
    }

    /// Like `prepare`, for a snapshot that is persistent or mounts additional images.
    ///
    /// # Errors
    /// As for `prepare`, for every image.
    pub async fn prepare_with(&self, request: SnapshotRequest) -> Result<Rootfs, SnapshotError> {
        let store = Arc::clone(&self.store);
        blocking(move || prepare(&store, &request))
            .await
            .unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Returns the path of a snapshot's writable layer, which may not exist.
    pub fn upper_dir(&self, container_id: &str) -> PathBuf {
        self.store.containers_dir().join(container_id).join("upper")
    }

    /// Returns the IDs of the snapshots that outlive their containers.
    pub async fn persistent_ids(&self) -> Result<BTreeSet<String>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let listed = move || {
            let leases = lease::list(&store.containers_dir())?.into_iter();
            let persistent = leases.filter(|(_, lease)| lease.kept);
            Ok(persistent.map(|(id, _)| id).collect())
        };
        blocking(listed).await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Removes a snapshot and its lease on the image. Idempotent. The directory is gone on return, and its
    /// contents are deleted in the background.
    ///
    /// # Errors
    /// Fails without changes if the snapshot is still mounted or on an I/O error.
    pub async fn release(&self, container_id: &str) -> Result<(), SnapshotError> {
        let store = Arc::clone(&self.store);
        let id = container_id.to_owned();
        let released = blocking(move || release(&store, &id)).await;
        if let Some(stage) = released.unwrap_or(Err(SnapshotError::Stopped))? {
            let deletion_permits = Arc::clone(&self.deletion_permits);
            self.deletions.spawn(async move {
                // Ignore the result: acquiring fails only on a closed semaphore, and this one is never
                // closed.
                let _permit = deletion_permits.acquire().await;
                blocking(move || drop(stage)).await
            });
        }
        Ok(())
    }

    /// Waits until all released snapshots have been deleted from the disk.
    pub async fn wait_for_deletions(&self) {
        self.deletions.close();
        self.deletions.wait().await;
    }

    /// Returns the ID and manifest digest of every snapshot. After a crash, the caller releases the ones that
    /// it does not know.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn leases(&self) -> Result<Vec<(String, Digest)>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let listed = move || {
            let leases = lease::list(&store.containers_dir())?.into_iter();
            Ok(leases.map(|(id, lease)| (id, lease.image)).collect())
        };
        blocking(listed).await.unwrap_or(Err(SnapshotError::Stopped))
    }
}

/// Checks that `id` is safe as a directory name.
pub(crate) fn check_id(id: &str) -> Result<(), SnapshotError> {
    if id.len() == 64 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(())
    } else {
        Err(SnapshotError::ContainerId {
            id: id.chars().take(100).collect(),
        })
    }
}

fn prepare(store: &ImageStore, request: &SnapshotRequest) -> Result<Rootfs, SnapshotError> {
    let SnapshotRequest {
        id,
        image,
        mounted,
        persistent,
        durable,
    } = request;
    check_id(id)?;
    // Hold the lock until the lease file exists. Image removal takes the same lock before it checks for
    // leases.
    let guard = store.commit_lock();
    let record = store.image_by_digest(image)?;
    let dir = store.containers_dir().join(id);
    let lease = match Lease::read(&dir)? {
        Some(lease) => {
            let same = lease.image == *image || record.is_some_and(|record| record.manifest == lease.image);
            if !same {
                let container = id.clone();
                let wanted = image.clone();
                return Err(SnapshotError::OtherImage {
                    container,
                    has: lease.image,
                    wanted,
                });
            }
            if let Some(other) = mounted.iter().find(|image| lease.mounted_as(image).is_none()) {
                return Err(SnapshotError::OtherMount {
                    container: id.clone(),
                    wanted: other.clone(),
                });
            }
            lease
        }
        None => {
            let record = record.ok_or_else(|| SnapshotError::NoImage { image: image.clone() })?;
            let mounted: Result<Vec<_>, _> = mounted
                .iter()
                .map(|image| resolve_mounted_image(store, image))
                .collect();
            create_snapshot(store, record, (mounted?, *persistent), &dir)?
        }
    };
    drop(guard);
    if *durable {
        // Sync the lease file and the directories. After a power failure, a snapshot without a readable lease
        // is discarded, even if the container had synced its files.
        Lease::sync(&dir)?;
        for directory in [&dir.join("upper"), &dir, &store.containers_dir()] {
            sync_directory(directory)?;
        }
    }
    open(store, &lease, &dir, id)
}

/// Locks an existing snapshot for one mount.
fn open(store: &ImageStore, lease: &Lease, dir: &Path, id: &str) -> Result<Rootfs, SnapshotError> {
    let timeout = if lease.kept {
        PERSISTENT_LOCK_TIMEOUT
    } else {
        LOCK_TIMEOUT
    };
    let lock = lock(dir, id, timeout)?;
    let work = dir.join("work");
    // Empty the work directory: an interrupted `volatile` overlay mount leaves a marker in it that makes the
    // next mount fail.
    clear_directory(&work)?;
    Ok(Rootfs {
        lowers: lower_dirs(store, lease),
        upper: dir.join("upper"),
        work,
        mounted: mounted_dirs(store, lease),
        lock,
    })
}

/// Resolves an image that a new container mounts.
fn resolve_mounted_image(store: &ImageStore, requested: &Digest) -> Result<MountedImage, SnapshotError> {
    let record = store.image_by_digest(requested)?;
    let record = record.ok_or_else(|| SnapshotError::NoImage {
        image: requested.clone(),
    })?;
    let layers = layers(store, &record)?;
    store.mark_used(&record.manifest);
    Ok(MountedImage {
        asked: requested.clone(),
        image: record.manifest,
        layers,
    })
}

fn mounted_dirs(store: &ImageStore, lease: &Lease) -> BTreeMap<Digest, Vec<PathBuf>> {
    let dirs = |mounted: &MountedImage| {
        let layers = mounted.layers.iter().map(|chain_id| store.layer_dir(chain_id));
        layers.chain([store.empty_dir()]).collect()
    };
    let mounted = lease.mounted.iter();
    mounted
        .map(|mounted| (mounted.asked.clone(), dirs(mounted)))
        .collect()
}

/// Returns the chain IDs of an image's layers, topmost first. Fails if one is missing.
fn layers(store: &ImageStore, image: &ImageRecord) -> Result<Vec<Digest>, SnapshotError> {
    let layers = image.layers.iter().rev();
    let layers: Vec<Digest> = layers.map(|layer| layer.chain_id.clone()).collect();
    match layers.iter().find(|layer| !store.has_layer(layer)) {
        None => Ok(layers),
        Some(layer) => Err(SnapshotError::NoLayer {
            image: image.manifest.clone(),
            layer: layer.clone(),
        }),
    }
}

fn lower_dirs(store: &ImageStore, lease: &Lease) -> Vec<PathBuf> {
    let mut lowers: Vec<PathBuf> = lease
        .lowers
        .iter()
        .map(|chain_id| store.layer_dir(chain_id))
        .collect();
    if lowers.is_empty() {
        lowers.push(store.empty_dir());
    }
    lowers
}

/// Creates a snapshot in a staging directory and renames it into place.
fn create_snapshot(
    store: &ImageStore,
    image: ImageRecord,
    (mounted, persistent): (Vec<MountedImage>, bool),
    dir: &Path,
) -> Result<Lease, SnapshotError> {
    let lowers = layers(store, &image)?;
    store.mark_used(&image.manifest);
    let mut lease = Lease::new(image.manifest, lowers, mounted);
    lease.kept = persistent;
    let stage = store.content.stage()?;
    let staging_dir = stage.path();
    let upper = staging_dir.join("upper");
    let work = staging_dir.join("work");
    let private = |path: &Path| {
        std::fs::DirBuilder::new()
            .mode(0o700)
            .create(path)
            .on("create", path)
    };
    std::fs::set_permissions(staging_dir, Permissions::from_mode(0o700)).on("create", staging_dir)?;
    private(&work)?;
    std::fs::DirBuilder::new()
        .mode(0o755)
        .create(&upper)
        .on("create", &upper)?;
    // The merged root takes its attributes from the upper directory, so copy those of the top layer.
    let open = |path: &Path| open_directory(rustix::fs::CWD, path).on("open", path);
    let from = open(&lower_dirs(store, &lease)[0])?;
    let to = open(&upper)?;
    copy_attributes(&from, &to).on("set the owner, mode and time of", &upper)?;
    lease.write(staging_dir)?;
    step("prepare.1-made");
    // If the directory exists, its lease is missing or damaged and no container runs in it. Discard it.
    if dir.exists() {
        store.content.discard(dir)?;
    }
    std::fs::rename(staging_dir, dir).on("create", dir)?;
    step("prepare.2-visible");
    Ok(lease)
}

fn lock(dir: &Path, id: &str, timeout: Duration) -> Result<File, SnapshotError> {
    let path = dir.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .on("open", &path)?;
    let deadline = Instant::now() + timeout;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < deadline => {
                std::thread::park_timeout(LOCK_POLL_INTERVAL);
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(SnapshotError::InUse {
                    container: id.to_owned(),
                });
            }
            Err(errno) => return Err(DiskError::new("lock", &path, errno).into()),
        }
    }
}

/// Moves a snapshot to a staging directory, which is returned for deletion.
fn release(store: &ImageStore, id: &str) -> Result<Option<StageDir>, SnapshotError> {
    check_id(id)?;
    let dir = store.containers_dir().join(id);
    if !dir.is_dir() {
        return Ok(None);
    }
    let _held = lock(&dir, id, LOCK_TIMEOUT)?;
    if let Ok(Some(lease)) = Lease::read(&dir) {
        store.mark_used(&lease.image);
        let mounted = lease.mounted.iter();
        mounted.for_each(|mounted| store.mark_used(&mounted.image));
    }
    // One rename removes the files and the lease. After a crash, the leftovers are deleted at the next start.
    let stage = store.content.discard(&dir)?;
    step("release.1-hidden");
    Ok(Some(stage))
}
