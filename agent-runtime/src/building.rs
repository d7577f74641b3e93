//! What a build of an image needs of this node's store: the files of an image to read or to change, and an image made
//! of another one with what was changed on top.
//!
//! Called by the builder, which decides what is built. Images between the steps of a build are images like any other,
//! without names; a key finds them again.

mod adopt;
mod archive;
mod compress;
mod download;
mod keep;
mod layer_file;

use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use crate::container::id::ContainerId;
use crate::content::StageDir;
use crate::content::disk::{DiskError, DiskResult};
use crate::image::records::RecordError;
use crate::image::staging::CommitError;
use crate::image::{Digest, Images, LookupError, blocking};
use crate::snapshot::{Rootfs, SnapshotError, view};
use crate::unpack::{UnpackError, decompressed, unpack_layer};

pub(crate) use compress::compressed;
pub use download::{DownloadError, Downloaded};
pub use keep::{HistoryStep, Kept, Layered};

/// Begins the keys of images that builds ended with: without a name they are listed, unlike those of steps.
pub const FINISHED: &str = "image:";

/// Why the files of a build could not be read, changed or kept.
#[derive(Debug, thiserror::Error)]
pub enum BuildingError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Records(#[from] RecordError),
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    #[error("cannot write the image's configuration")]
    Json(#[from] serde_json::Error),
    /// The kernel keeps changes in a form that no image has.
    #[error(
        "this kernel writes {path} as a reference to the layer below; write N to \
         /sys/module/overlay/parameters/redirect_dir and metacopy, and build again"
    )]
    Redirected { path: String },
    /// Names that begin so say in an image that another file is gone.
    #[error("{path} cannot be in an image: names that begin with .wh. mean removed files there")]
    Reserved { path: String },
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// The files of an image, with room for changes: they are kept or forgotten with the container id that they were
/// prepared for.
#[derive(Debug)]
pub struct Changing {
    root: OwnedFd,
    // Its lock keeps others from mounting the same files.
    _files: Rootfs,
}

impl Changing {
    /// The root directory, attached to no place of the host.
    #[must_use]
    pub fn root(&self) -> &OwnedFd {
        &self.root
    }
}

/// A directory for what a build needs for a while; gone with the value, or at the next start.
#[derive(Debug)]
pub struct WorkDirectory(StageDir);

impl WorkDirectory {
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Images {
    /// The merged files of an image, to read only.
    ///
    /// # Errors
    /// When the image is not here, or its layers cannot be mounted.
    pub async fn files(&self, image: &Digest) -> Result<OwnedFd, BuildingError> {
        let (store, image) = (self.store(), image.clone());
        let found = blocking(move || {
            let record = store.image_by_digest(&image)?;
            let record = record.ok_or(SnapshotError::NoImage { image })?;
            store.note_use(&record.manifest);
            let layers = record.layers.iter().rev();
            let mut lowers: Vec<PathBuf> = layers.map(|layer| store.layer_dir(&layer.chain_id)).collect();
            // An overlay without an upper directory has two layers at least.
            lowers.extend((lowers.len() < 2).then(|| store.empty_dir()));
            if lowers.len() == 1 {
                return Ok(File::open(store.empty_dir())
                    .on("open", &store.empty_dir())?
                    .into());
            }
            Ok(view::merged(&lowers, None, true)?)
        });
        found.await.unwrap_or(Err(BuildingError::Stopped))
    }

    /// The merged files of an image to change. What is changed lies with `container`, and goes when that is removed.
    ///
    /// # Errors
    /// When the image is not here, or its layers cannot be mounted.
    pub async fn change(&self, image: &Digest, container: &ContainerId) -> Result<Changing, BuildingError> {
        let files = self.snapshots().prepare(image, container.as_str()).await?;
        let mounted = blocking(move || {
            let above = Some((files.upper.as_path(), files.work.as_path()));
            let root = view::merged(&files.lowers, above, false)?;
            Ok(Changing { root, _files: files })
        });
        mounted.await.unwrap_or(Err(BuildingError::Stopped))
    }

    /// Makes an image of another one's layers, what a container changed, and new settings.
    ///
    /// # Errors
    /// When something cannot be read or written; nothing new is left then.
    pub async fn keep(&self, layered: Layered) -> Result<Kept, BuildingError> {
        let store = self.store();
        blocking(move || keep::keep(&store, layered))
            .await
            .unwrap_or(Err(BuildingError::Stopped))
    }

    /// The image that a step with this key made, if it is still here.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub async fn step(&self, key: &str) -> Result<Option<Digest>, BuildingError> {
        let (store, key) = (self.store(), key.to_owned());
        let found = blocking(move || {
            let Some(image) = store.records.step(&key)? else {
                return Ok(None);
            };
            let is_here = store.records.image(&image)?.is_some();
            if is_here {
                store.note_use(&image);
            }
            Ok(is_here.then_some(image))
        });
        found.await.unwrap_or(Err(BuildingError::Stopped))
    }

    /// The layers of an image by the digests of their archives, bottom first.
    ///
    /// # Errors
    /// When the image is not here.
    pub async fn diff_ids(&self, image: &Digest) -> Result<Vec<Digest>, BuildingError> {
        let (store, image) = (self.store(), image.clone());
        let found = blocking(move || {
            let record = store.image_by_digest(&image)?;
            let record = record.ok_or(SnapshotError::NoImage { image })?;
            Ok(record.layers.into_iter().map(|layer| layer.diff_id).collect())
        });
        found.await.unwrap_or(Err(BuildingError::Stopped))
    }

    /// A new empty directory on the disk of the images.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn work_directory(&self) -> Result<WorkDirectory, BuildingError> {
        Ok(WorkDirectory(self.store().content.stage()?))
    }

    /// Unpacks a tar archive, compressed or not, into an empty directory, and says whether it had its end mark: without
    /// it, the archive may have been cut off between two files. Blocks.
    ///
    /// # Errors
    /// When the archive is broken or asks for what is refused.
    pub fn unpack_into(&self, archive: impl Read + Send, directory: &Path) -> Result<bool, BuildingError> {
        let layer = unpack_layer(archive, directory, self.store().limits)?;
        Ok(layer.unpacked.marked_end)
    }
}

/// Whether a file is a tar archive, compressed or not, that [`Images::unpack_into`] takes. Blocks.
#[must_use]
pub fn is_archive(file: &File) -> bool {
    /// Where `ustar` stands in the first header of every archive written since 1988.
    const MAGIC: std::ops::Range<usize> = 257..262;
    let mut header = [0; 512];
    let Ok(mut reader) = decompressed(file) else {
        return false;
    };
    reader.read_exact(&mut header).is_ok() && &header[MAGIC] == b"ustar"
}
