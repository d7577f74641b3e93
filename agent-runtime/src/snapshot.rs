//! What a container mounts: the layers of its image below, a directory of its own above.
//!
//! Called by the runtime when it creates and removes a container. Nothing is mounted here: the overlay is mounted
//! in the container's own mount namespace by whoever creates it. A lease that appears together with the directories
//! keeps the image from being removed.

pub(crate) mod layers;
pub(crate) mod lease;
pub(crate) mod probe;
pub(crate) mod view;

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

use crate::container::spec::ContainerSpec;
use crate::content::disk::{DiskError, DiskResult};
use crate::content::step::step;
use crate::content::tree::{clear_directory, open_directory};
use crate::content::{StageDir, sync_directory};
use crate::image::records::{ImageRecord, RecordError};
use crate::image::store::ImageStore;
use crate::image::{Digest, blocking};
use crate::unpack::copy_attributes;
pub(crate) use layers::Layers;
use lease::{Lease, MountedImage};

/// A process that is just being started by another thread has a copy of each lock until its exec: one that was free a moment ago
/// is waited for.
const LOCK_PATIENCE: Duration = Duration::from_millis(500);
const LOCK_PAUSE: Duration = Duration::from_millis(5);

/// The next container of a kept layer may be made while the one before it is still being removed, which waits for its shim.
const KEPT_PATIENCE: Duration = Duration::from_secs(15);

pub use probe::ProbeError;

/// Removals that go on at once after releases: more would take the disk from what is being started.
const PARALLEL_SWEEPS: usize = 2;

/// The parts of a container's overlay mount.
#[derive(Debug)]
pub struct Rootfs {
    /// Layer directories, topmost first; never empty (an image without layers gets an empty directory).
    pub lowers: Vec<PathBuf>,
    /// The container's own files.
    pub upper: PathBuf,
    /// The overlay's work directory, empty, on the same file system as `upper`.
    pub work: PathBuf,
    /// The layers of each image that is mounted in it, topmost first, by the digests that were asked for. An empty directory is
    /// the last one, since the kernel merges two at least.
    pub mounted: BTreeMap<Digest, Vec<PathBuf>>,
    /// Exclusively locked (`flock`). The lock follows the open file: hand a duplicate to the process that lives as
    /// long as the mount, so that no second mount of `upper` can be prepared meanwhile.
    pub lock: File,
}

/// Why a container's directories were not prepared, released or listed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The id is not 64 hexadecimal digits.
    #[error("{id:?} is not a container id: expected 64 lowercase hexadecimal digits")]
    ContainerId { id: String },
    /// The image is not on this node.
    #[error("image {image} is not on this node; pull or load it first")]
    NoImage { image: Digest },
    /// A layer's directory has gone.
    #[error("layer {layer} of image {image} has gone from the disk; remove the image and fetch it again")]
    NoLayer { image: Digest, layer: Digest },
    /// The id is taken.
    #[error("container {container} was made from image {has}, not from {wanted}")]
    OtherImage {
        container: String,
        has: Digest,
        wanted: Digest,
    },
    /// The id is taken by a container that does not mount this image.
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

/// Makes and removes containers' directories. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Snapshots {
    store: Arc<ImageStore>,
    /// Turns of the removals that go on after a release, and the removals themselves.
    turns: Arc<Semaphore>,
    sweeps: TaskTracker,
}

impl Snapshots {
    pub(crate) fn new(store: Arc<ImageStore>) -> Self {
        Self {
            store,
            turns: Arc::new(Semaphore::new(PARALLEL_SWEEPS)),
            sweeps: TaskTracker::new(),
        }
    }

    /// The directories for a container of the image with this manifest or index digest. Idempotent: what the
    /// container wrote before is kept, unless another image is asked for, which is an error.
    ///
    /// # Errors
    /// When the image is not here, the directories are in use, or the disk fails; nothing new is left then.
    pub async fn prepare(&self, image: &Digest, container_id: &str) -> Result<Rootfs, SnapshotError> {
        self.prepare_with(image, Vec::new(), container_id).await
    }

    /// The same for a container that mounts further images.
    ///
    /// # Errors
    /// Those of `prepare`, for every image.
    pub async fn prepare_with(
        &self,
        image: &Digest,
        mounted: Vec<Digest>,
        container_id: &str,
    ) -> Result<Rootfs, SnapshotError> {
        self.prepare_at(image, mounted, Place::of_container(container_id))
            .await
    }

    /// The same for a container with this spec, which may have a layer that is kept.
    pub(crate) async fn prepare_for(
        &self,
        image: &Digest,
        mounted: Vec<Digest>,
        spec: &ContainerSpec,
    ) -> Result<Rootfs, SnapshotError> {
        let place = match &spec.layer {
            Some(layer) => Place {
                id: layer.to_string(),
                kept: true,
                durable: spec.is_durable(),
            },
            None => Place::of_container(spec.id.as_str()),
        };
        self.prepare_at(image, mounted, place).await
    }

    async fn prepare_at(
        &self,
        image: &Digest,
        mounted: Vec<Digest>,
        place: Place,
    ) -> Result<Rootfs, SnapshotError> {
        let (store, image) = (Arc::clone(&self.store), image.clone());
        blocking(move || prepare(&store, (&image, &mounted), &place))
            .await
            .unwrap_or(Err(SnapshotError::Stopped))
    }

    /// The ids of directories that outlive their containers.
    pub(crate) async fn kept(&self) -> Result<BTreeSet<String>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let listed = move || {
            let leases = lease::list(&store.containers_dir())?.into_iter();
            let kept = leases.filter(|(_, lease)| lease.kept);
            Ok(kept.map(|(id, _)| id).collect())
        };
        blocking(listed).await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Removes a container's directories and its hold on the image. Idempotent. The directories are gone when this
    /// returns; their contents are removed from the disk soon after, so that nobody waits for large ones.
    ///
    /// # Errors
    /// When the directories are still mounted, or the disk fails; nothing has changed then.
    pub async fn release(&self, container_id: &str) -> Result<(), SnapshotError> {
        let (store, id) = (Arc::clone(&self.store), container_id.to_owned());
        let released = blocking(move || release(&store, &id)).await;
        if let Some(stage) = released.unwrap_or(Err(SnapshotError::Stopped))? {
            let turns = Arc::clone(&self.turns);
            self.sweeps.spawn(async move {
                // Never closed; removes what it was given either way.
                let _turn = turns.acquire().await;
                blocking(move || drop(stage)).await
            });
        }
        Ok(())
    }

    /// Waits until what released containers left is removed from the disk.
    pub async fn swept(&self) {
        self.sweeps.close();
        self.sweeps.wait().await;
    }

    /// The containers that hold an image, with that image's manifest digest. After a crash the caller releases
    /// those that it does not know.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn leases(&self) -> Result<Vec<(String, Digest)>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let listed = move || {
            let leases = lease::list(&store.containers_dir())?.into_iter();
            Ok(leases.map(|(id, lease)| (id, lease.image)).collect())
        };
        blocking(listed).await.unwrap_or(Err(SnapshotError::Stopped))
    }
}

fn check_id(id: &str) -> Result<(), SnapshotError> {
    if id.len() == 64 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(())
    } else {
        Err(SnapshotError::ContainerId {
            id: id.chars().take(100).collect(),
        })
    }
}

/// Where a container's files are.
struct Place {
    id: String,
    /// They outlive it.
    kept: bool,
    /// They have to survive a power failure.
    durable: bool,
}

impl Place {
    fn of_container(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            kept: false,
            durable: false,
        }
    }
}

fn prepare(
    store: &ImageStore,
    (image, mounted): (&Digest, &[Digest]),
    Place { id, kept, durable }: &Place,
) -> Result<Rootfs, SnapshotError> {
    check_id(id)?;
    // Held until the lease is visible: a removal of the image takes the same lock before it looks for leases.
    let guard = store.commit_lock();
    let found = store.image_by_digest(image)?;
    let dir = store.containers_dir().join(id);
    let lease = match Lease::read(&dir)? {
        Some(lease) => {
            let same = lease.image == *image || found.is_some_and(|found| found.manifest == lease.image);
            if !same {
                let (container, wanted) = (id.clone(), image.clone());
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
            let found = found.ok_or_else(|| SnapshotError::NoImage { image: image.clone() })?;
            let mounted: Result<Vec<_>, _> = mounted.iter().map(|image| mount(store, image)).collect();
            make(store, found, (mounted?, *kept), &dir)?
        }
    };
    drop(guard);
    if *durable {
        // A directory without a readable lease is discarded, with all files that the container has synced.
        Lease::sync(&dir)?;
        for directory in [&dir.join("upper"), &dir, &store.containers_dir()] {
            sync_directory(directory)?;
        }
    }
    open(store, &lease, &dir, id)
}

/// The directories of a container that are there, for one mount.
fn open(store: &ImageStore, lease: &Lease, dir: &Path, id: &str) -> Result<Rootfs, SnapshotError> {
    let patience = if lease.kept { KEPT_PATIENCE } else { LOCK_PATIENCE };
    let lock = lock(dir, id, patience)?;
    let work = dir.join("work");
    // An overlay that was mounted `volatile` and cut off leaves a mark here that refuses the next mount.
    clear_directory(&work)?;
    Ok(Rootfs {
        lowers: lower_dirs(store, lease),
        upper: dir.join("upper"),
        work,
        mounted: mounted_dirs(store, lease),
        lock,
    })
}

/// An image that a new container mounts.
fn mount(store: &ImageStore, asked: &Digest) -> Result<MountedImage, SnapshotError> {
    let found = store.image_by_digest(asked)?;
    let found = found.ok_or_else(|| SnapshotError::NoImage { image: asked.clone() })?;
    let layers = layers(store, &found)?;
    store.note_use(&found.manifest);
    Ok(MountedImage {
        asked: asked.clone(),
        image: found.manifest,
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

/// Chain ids of an image's layers, topmost first, all of which are here.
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

/// Makes a container's directories out of sight, and shows them in one step.
fn make(
    store: &ImageStore,
    image: ImageRecord,
    (mounted, kept): (Vec<MountedImage>, bool),
    dir: &Path,
) -> Result<Lease, SnapshotError> {
    let lowers = layers(store, &image)?;
    store.note_use(&image.manifest);
    let mut lease = Lease::new(image.manifest, lowers, mounted);
    lease.kept = kept;
    let stage = store.content.stage()?;
    let making = stage.path();
    let (upper, work) = (making.join("upper"), making.join("work"));
    let private = |path: &Path| {
        std::fs::DirBuilder::new()
            .mode(0o700)
            .create(path)
            .on("create", path)
    };
    std::fs::set_permissions(making, Permissions::from_mode(0o700)).on("create", making)?;
    private(&work)?;
    std::fs::DirBuilder::new()
        .mode(0o755)
        .create(&upper)
        .on("create", &upper)?;
    // The root of the merged tree has the attributes of the topmost directory, which this one is to be.
    let open = |path: &Path| open_directory(rustix::fs::CWD, path).on("open", path);
    let (from, to) = (open(&lower_dirs(store, &lease)[0])?, open(&upper)?);
    copy_attributes(&from, &to).on("set the owner, mode and time of", &upper)?;
    lease.write(making)?;
    step("prepare.1-made");
    // A directory with a damaged lease is in the way; nothing runs in it.
    if dir.exists() {
        std::fs::rename(dir, store.content.stage()?.path()).on("remove", dir)?;
    }
    std::fs::rename(making, dir).on("create", dir)?;
    step("prepare.2-visible");
    Ok(lease)
}

fn lock(dir: &Path, id: &str, patience: Duration) -> Result<File, SnapshotError> {
    let path = dir.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .on("open", &path)?;
    let give_up = Instant::now() + patience;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < give_up => {
                std::thread::park_timeout(LOCK_PAUSE);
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

/// Takes the directories out of sight; what is left to remove comes back.
fn release(store: &ImageStore, id: &str) -> Result<Option<StageDir>, SnapshotError> {
    check_id(id)?;
    let dir = store.containers_dir().join(id);
    if !dir.is_dir() {
        return Ok(None);
    }
    let _held = lock(&dir, id, LOCK_PATIENCE)?;
    if let Ok(Some(lease)) = Lease::read(&dir) {
        store.note_use(&lease.image);
        let mounted = lease.mounted.iter();
        mounted.for_each(|mounted| store.note_use(&mounted.image));
    }
    // Lease and all, in one step; what a crash leaves of it is swept at the next start.
    let stage = store.content.stage()?;
    std::fs::rename(&dir, stage.path()).on("remove", &dir)?;
    step("release.1-hidden");
    Ok(Some(stage))
}
