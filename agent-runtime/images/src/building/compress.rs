//! Replaces a locally built image with one that has compressed layers.
//!
//! Builds store layers uncompressed, because compression would dominate the build time. They are compressed
//! when the image is pushed. The image keeps its ID, names and files.

use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;

use flate2::Compression as Level;
use flate2::bufread::GzEncoder;

use super::{BuildStoreError, CommitError};
use crate::content::disk::DiskResult;
use crate::image::Digest;
use crate::image::manifest::{Compression, build_manifest};
use crate::image::records::{LayerRecord, RecordBatch};
use crate::image::staging::{NewImage, Staging};
use crate::image::store::ImageStore;
use crate::snapshot::SnapshotError;

/// The fastest gzip level. A higher one saves a tenth of the size and takes three times as long.
const GZIP_LEVEL: u32 = 1;

const READ_BYTES: usize = 256 << 10;

/// Compresses the image's layers and returns the new manifest digest, or the same one if all were compressed
/// already. Blocks.
pub(crate) fn compress_image(store: &Arc<ImageStore>, image: &Digest) -> Result<Digest, BuildStoreError> {
    let record = store.image_by_digest(image)?;
    let record = record.ok_or_else(|| SnapshotError::NoImage { image: image.clone() })?;
    let staging = Staging::begin(store)?;
    let mut layers = Vec::new();
    let mut descriptors = Vec::new();
    for layer in &record.layers {
        let blob = compressed_blob(store, &staging, layer)?;
        let path = staging
            .blob_path(&blob)
            .ok_or_else(|| CommitError::Missing { digest: blob.clone() })?;
        let size = path.metadata().on("read", &path)?.len();
        descriptors.push((blob.clone(), size, Compression::detect_file(&path)?));
        layers.push((blob, layer.diff_id.clone()));
    }
    if layers
        .iter()
        .zip(&record.layers)
        .all(|((blob, _), layer)| *blob == layer.blob)
    {
        return Ok(image.clone());
    }
    let config = store.content.path(&record.config);
    let size = config.metadata().on("read", &config)?.len();
    let manifest = staging
        .dir()
        .put(&build_manifest((record.config.clone(), size), &descriptors)?)?;
    let new = manifest.digest.clone();
    staging.add_blob(manifest);
    let names = store.records.names()?.into_iter();
    let names = names.filter(|(name, target)| target == image && name.digest().is_none());
    staging.commit(&[NewImage {
        manifest: new.clone(),
        config: record.config,
        layers,
        index: None,
        names: names.map(|(name, _)| name).collect(),
    }])?;
    // Point the build cache at the new image.
    let _guard = store.commit_lock();
    let mut changes = RecordBatch::default();
    for (key, _) in store
        .records
        .steps()?
        .into_iter()
        .filter(|(_, target)| target == image)
    {
        changes.put_step(&key, &new)?;
    }
    store.records.apply(changes)?;
    Ok(new)
}

/// Returns a compressed blob for `layer`, creating one if necessary.
fn compressed_blob(
    store: &Arc<ImageStore>,
    staging: &Staging,
    layer: &LayerRecord,
) -> Result<Digest, BuildStoreError> {
    let is_compressed = |blob: &Digest| -> Result<bool, BuildStoreError> {
        let path = staging.blob_path(blob);
        Ok(match path {
            Some(path) => Compression::detect_file(&path)? != Compression::None,
            None => false,
        })
    };
    if is_compressed(&layer.blob)? {
        return Ok(layer.blob.clone());
    }
    // Reuse a blob compressed for an earlier push of another image.
    for other in store
        .records
        .images()?
        .into_iter()
        .flat_map(|record| record.layers)
    {
        if other.diff_id == layer.diff_id && other.blob != layer.blob && is_compressed(&other.blob)? {
            return Ok(other.blob);
        }
    }
    let path = store.content.path(&layer.blob);
    let file = BufReader::with_capacity(READ_BYTES, File::open(&path).on("open", &path)?);
    let mut writer = staging.dir().blob_writer()?;
    std::io::copy(&mut GzEncoder::new(file, Level::new(GZIP_LEVEL)), &mut writer).on("compress", &path)?;
    let blob = writer.finish();
    let digest = blob.digest.clone();
    staging.add_blob(blob);
    Ok(digest)
}
