//! Loads images from archives written by `docker save`, BuildKit, skopeo or podman.
//!
//! The manifest may come before or after the files that it lists, so all files are first spooled and hashed
//! under generated names. Entry names are only used as map keys, never as paths. The layers are then unpacked
//! in parallel, and all images are committed atomically.

pub(crate) mod import;
mod layout;
pub(crate) mod save;
mod spool;

#[cfg(test)]
mod tests;

use std::io::Read;
use std::sync::Arc;

use crate::content::disk::DiskError;
use crate::image::manifest::{Document, DocumentError, parse_config, parse_document};
use crate::image::records::ImageRecord;
use crate::image::staging::{CommitError, LayerPlan, NewImage, Staging, plan_layers};
use crate::image::store::ImageStore;
use crate::image::{Digest, ImageEvent, Progress, Reference, ReferenceError};
use crate::unpack::{TarError, UnpackError};
use spool::Spool;

/// Number of layers unpacked in parallel. More threads only contend for the disk.
const PARALLEL_LAYERS: usize = 3;

/// An error from loading an image archive.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The archive cannot be read.
    #[error("cannot load the image archive")]
    Archive(#[from] TarError),
    /// The archive cannot be decompressed or contains a forbidden entry.
    #[error("cannot load the image archive")]
    Unpack(#[source] UnpackError),
    /// An entry is not valid in an image archive.
    #[error("cannot load the image archive: entry {entry:?} is refused: {problem}")]
    Entry { entry: String, problem: String },
    /// The tar archive contains no image.
    #[error(
        "the archive holds no image: expected manifest.json (docker save) or index.json (OCI layout) \
         in it; to load a root file system, use \"image import\""
    )]
    NoImage,
    /// A file that a manifest or index refers to is missing.
    #[error("the archive is incomplete: {name:?}, referenced by {referrer}, is missing")]
    Missing { name: String, referrer: String },
    /// A file does not match its name or descriptor.
    #[error("corrupt archive: {name:?} has {found}, expected {expected}")]
    Mismatch {
        name: String,
        expected: String,
        found: String,
    },
    /// A manifest, index or configuration is invalid.
    #[error("cannot load the image archive")]
    Document(#[from] DocumentError),
    /// An image name in the archive is invalid.
    #[error("cannot load the image archive")]
    Reference(#[from] ReferenceError),
    /// Unpacking or storing failed.
    #[error("cannot store the image")]
    Commit(#[from] CommitError),
    /// A file could not be written.
    #[error("cannot store the image archive")]
    Disk(#[from] DiskError),
    /// The daemon is stopping.
    #[error("the load was interrupted because the daemon is stopping")]
    Stopped,
}

/// An image in an archive, before its layers are unpacked.
#[derive(Debug, Clone)]
pub(crate) struct ArchivedImage {
    /// The manifest's bytes.
    pub(crate) manifest: Vec<u8>,
    /// The index that refers to the manifest, if any. It is stored with the image.
    pub(crate) index: Option<Vec<u8>>,
    pub(crate) names: Vec<Reference>,
}

/// Loads all images of the archive atomically.
pub(crate) fn load(
    store: &Arc<ImageStore>,
    reader: impl Read,
    progress: &Progress,
) -> Result<Vec<(ImageRecord, Vec<Reference>)>, LoadError> {
    let staging = Staging::begin(store)?;
    let spool = Spool::read(reader, staging.dir(), store.limits, progress)?;
    let archived = layout::find_images(&spool)?;
    let mut images = Vec::new();
    for image in archived {
        images.push(stage_image(&staging, &spool, image)?);
    }
    unpack_all(&staging, &images, progress)?;
    progress.send(ImageEvent::Committing);
    let records = staging.commit(&images)?;
    for image in &images {
        progress.send(ImageEvent::Done {
            image: image.manifest.clone(),
            names: image.names.clone(),
        });
    }
    Ok(records
        .into_iter()
        .zip(images.into_iter().map(|image| image.names))
        .collect())
}

/// Stages the documents and layer blobs of one image.
fn stage_image(staging: &Staging, spool: &Spool, archived: ArchivedImage) -> Result<NewImage, LoadError> {
    let Document::Manifest(manifest) = parse_document(&archived.manifest, "the image's manifest")? else {
        return Err(LoadError::NoImage);
    };
    let config_blob = spool.blob(&manifest.config, "the manifest")?;
    let config_bytes = spool.bytes(config_blob)?;
    let config = parse_config(&config_bytes, "the image's configuration", manifest.layers.len())?;
    staging.add_blob(config_blob.clone());
    let mut layers = Vec::new();
    for (descriptor, diff_id) in manifest.layers.iter().zip(config.rootfs.diff_ids) {
        let blob = spool.blob(descriptor, "the manifest")?;
        staging.add_blob(blob.clone());
        layers.push((blob.digest.clone(), diff_id));
    }
    let stage_bytes = |bytes: &[u8]| -> Result<Digest, LoadError> {
        let blob = staging.dir().put(bytes)?;
        let digest = blob.digest.clone();
        staging.add_blob(blob);
        Ok(digest)
    };
    Ok(NewImage {
        manifest: stage_bytes(&archived.manifest)?,
        config: manifest.config.digest,
        layers,
        index: archived.index.as_deref().map(stage_bytes).transpose()?,
        names: archived.names,
    })
}

/// Unpacks the layers that are not in the store yet, [`PARALLEL_LAYERS`] at a time.
fn unpack_all(staging: &Staging, images: &[NewImage], progress: &Progress) -> Result<(), LoadError> {
    let mut plans: Vec<LayerPlan> = Vec::new();
    for plan in images.iter().flat_map(|image| plan_layers(&image.layers)) {
        if plans.iter().any(|planned| planned.chain_id == plan.chain_id) {
            continue;
        }
        if staging.has_layer(&plan.chain_id) {
            progress.send(ImageEvent::LayerExists { digest: plan.blob });
        } else {
            plans.push(plan);
        }
    }
    let next = std::sync::atomic::AtomicUsize::new(0);
    let work = || -> Result<(), CommitError> {
        while let Some(plan) = plans.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed)) {
            progress.send(ImageEvent::LayerUnpacking {
                digest: plan.blob.clone(),
            });
            let unpacked = staging.unpack_blob(plan);
            if unpacked.is_err() {
                // Stop the other threads from starting layers that would be discarded.
                next.store(plans.len(), std::sync::atomic::Ordering::Relaxed);
            }
            unpacked?;
            progress.send(ImageEvent::LayerDone {
                digest: plan.blob.clone(),
            });
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let helpers: Vec<_> = (1..PARALLEL_LAYERS.min(plans.len()))
            .map(|_| scope.spawn(work))
            .collect();
        let mut result = work();
        for helper in helpers {
            let finished = helper
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result = result.and(finished);
        }
        result
    })?;
    Ok(())
}
