//! Image store operations for the builder: mounting an image's files and committing changes as a new image.
//!
//! Intermediate build images are ordinary unnamed images, looked up by their cache key.

mod adopt;
mod archive;
mod commit;
mod compress;
mod download;
mod layer_file;

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::content::StageDir;
use crate::content::disk::{DiskError, DiskResult};
use crate::image::records::RecordError;
use crate::image::staging::CommitError;
use crate::image::{Digest, Images, LookupError, blocking};
use crate::snapshot::{Rootfs, SnapshotError, view};
use crate::unpack::{UnpackError, UnpackTarget, decompressed, unpack_confined};

pub use adopt::MountParent;
pub use commit::{CommittedImage, HistoryStep, ImageRecipe};
pub(crate) use compress::compress_image;
pub use download::{DownloadError, Downloaded};

/// Prefix of the cache keys of final build images. These are listed even when unnamed, unlike intermediate
/// images.
pub const FINAL_IMAGE_PREFIX: &str = "image:";

/// An error from mounting, changing or committing a build's files.
#[derive(Debug, thiserror::Error)]
pub enum BuildStoreError {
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
    /// Overlayfs recorded a change as a redirect or metacopy, which a layer cannot represent.
    #[error(
        "overlayfs stored {path} as a reference to a lower layer; write N to \
         /sys/module/overlay/parameters/redirect_dir and metacopy, and build again"
    )]
    Redirected { path: String },
    /// A file name has the whiteout prefix.
    #[error("{path} cannot be in an image: names that begin with .wh. are reserved for whiteouts")]
    Reserved { path: String },
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// A writable mount of an image. Writes go to the snapshot of the container passed to `mount_writable`.
#[derive(Debug)]
pub struct WritableRoot {
    root: OwnedFd,
    // Holds the snapshot lock, which prevents a second mount of the same directories.
    _files: Rootfs,
}

impl WritableRoot {
    /// Returns the root directory of the detached mount.
    #[must_use]
    pub fn root(&self) -> &OwnedFd {
        &self.root
    }
}

/// A temporary directory for a build. Removed on drop, or at the daemon's next start.
#[derive(Debug)]
pub struct WorkDirectory(StageDir);

impl WorkDirectory {
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Images {
    /// Mounts an image read-only and returns the root of the detached mount.
    ///
    /// # Errors
    /// Fails if the image is missing or its layers cannot be mounted.
    pub async fn mount_read_only(&self, image: &Digest) -> Result<OwnedFd, BuildStoreError> {
        let store = self.store();
        let image = image.clone();
        let result = blocking(move || {
            let record = store.image_by_digest(&image)?;
            let record = record.ok_or(SnapshotError::NoImage { image })?;
            store.mark_used(&record.manifest);
            let layers = record.layers.iter().rev();
            let mut lowers: Vec<PathBuf> = layers.map(|layer| store.layer_dir(&layer.chain_id)).collect();
            // An overlay without an upper directory needs at least two layers.
            lowers.extend((lowers.len() < 2).then(|| store.empty_dir()));
            if lowers.len() == 1 {
                return Ok(File::open(store.empty_dir())
                    .on("open", &store.empty_dir())?
                    .into());
            }
            Ok(view::mount_overlay(&lowers, None, true)?)
        });
        result.await.unwrap_or(Err(BuildStoreError::Stopped))
    }

    /// Mounts an image writable. Changes go to the snapshot `container_id` and are removed with it.
    ///
    /// # Errors
    /// Fails if the image is missing or its layers cannot be mounted.
    pub async fn mount_writable(
        &self,
        image: &Digest,
        container_id: &str,
    ) -> Result<WritableRoot, BuildStoreError> {
        let files = self.snapshots().prepare(image, container_id).await?;
        let mounted = blocking(move || {
            let above = Some((files.upper.as_path(), files.work.as_path()));
            let root = view::mount_overlay(&files.lowers, above, false)?;
            Ok(WritableRoot { root, _files: files })
        });
        mounted.await.unwrap_or(Err(BuildStoreError::Stopped))
    }

    /// Creates an image from a base image, a container's changes and a new configuration.
    ///
    /// # Errors
    /// Fails on an I/O error, leaving nothing behind.
    pub async fn commit_image(&self, layered: ImageRecipe) -> Result<CommittedImage, BuildStoreError> {
        let store = self.store();
        blocking(move || commit::commit_image(&store, layered))
            .await
            .unwrap_or(Err(BuildStoreError::Stopped))
    }

    /// Returns the cached image for a build step's key, if it still exists.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn cached_step(&self, key: &str) -> Result<Option<Digest>, BuildStoreError> {
        let store = self.store();
        let key = key.to_owned();
        let result = blocking(move || {
            let Some(image) = store.records.step(&key)? else {
                return Ok(None);
            };
            let exists = store.records.image(&image)?.is_some();
            if exists {
                store.mark_used(&image);
            }
            Ok(exists.then_some(image))
        });
        result.await.unwrap_or(Err(BuildStoreError::Stopped))
    }

    /// Returns the diff IDs of an image's layers, bottom first.
    ///
    /// # Errors
    /// Fails if the image is missing.
    pub async fn diff_ids(&self, image: &Digest) -> Result<Vec<Digest>, BuildStoreError> {
        let store = self.store();
        let image = image.clone();
        let result = blocking(move || {
            let record = store.image_by_digest(&image)?;
            let record = record.ok_or(SnapshotError::NoImage { image })?;
            Ok(record.layers.into_iter().map(|layer| layer.diff_id).collect())
        });
        result.await.unwrap_or(Err(BuildStoreError::Stopped))
    }

    /// Creates an empty temporary directory on the image store's file system.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn work_directory(&self) -> Result<WorkDirectory, BuildStoreError> {
        Ok(WorkDirectory(self.store().content.stage()?))
    }

    /// Unpacks a tar archive, optionally compressed, over the files in `directory`. `owner` replaces the UID and
    /// GID of its entries. Blocks.
    ///
    /// Returns whether the archive had an end-of-archive marker. Without one, it may have been truncated
    /// between entries.
    ///
    /// # Errors
    /// Fails if the archive is corrupt or contains a forbidden entry.
    pub fn unpack_into(
        &self,
        archive: impl Read,
        directory: &OwnedFd,
        owner: Option<(u32, u32)>,
    ) -> Result<bool, BuildStoreError> {
        let target = UnpackTarget {
            id_offset: 0,
            base: PathBuf::new(),
            owner,
            keep_kinds: false,
        };
        Ok(unpack_confined(archive, directory, &target, self.store().limits)?)
    }
}

/// Writes the files of a mounted image as a tar archive, depth first and sorted by name. Blocks.
///
/// # Errors
/// Fails if a file cannot be read or `out` fails.
pub fn write_files(root: &OwnedFd, out: impl Write) -> Result<(), BuildStoreError> {
    let path = PathBuf::from(format!("/proc/self/fd/{}/.", root.as_raw_fd()));
    archive::write(&path, &[], None, out).map(drop)
}

/// Returns whether `file` is a tar archive, optionally compressed: whether it begins with a header whose
/// checksum is right. Blocks.
#[must_use]
pub fn is_archive(file: &File) -> bool {
    let mut header = tar::Header::new_old();
    let is_read = decompressed(file).is_ok_and(|mut reader| reader.read_exact(header.as_mut_bytes()).is_ok());
    let stored = header.cksum().ok();
    header.set_cksum();
    is_read && stored.is_some() && stored == header.cksum().ok()
}
