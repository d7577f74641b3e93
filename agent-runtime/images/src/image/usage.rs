//! Disk usage and last-use times of images.
//!
//! The last use is stored as the modification time of the image's manifest blob. It therefore needs no
//! database write when a container starts, is removed with the image, and survives daemon restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use super::digest::Digest;
use super::find::{self, LookupError};
use super::records::ImageRecord;
use super::store::ImageStore;
use super::types::ImageSummary;
use super::{Images, blocking};

/// The disk usage of all images on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImagesUsage {
    pub images: Vec<ImageUsage>,
    /// Bytes on disk, counting shared data once.
    pub bytes: u64,
    /// Bytes that removing the unused images would free.
    pub reclaimable: u64,
}

/// The disk usage of one image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUsage {
    pub summary: ImageSummary,
    /// Bytes of its blobs, unpacked layers and documents.
    pub bytes: u64,
    /// The part of `bytes` that other images share.
    pub shared: u64,
    /// Whether an existing or pending container uses the image.
    pub in_use: bool,
}

impl Images {
    /// Returns the disk usage. `required` holds the manifest digests of images that pending containers need.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn usage(&self, required: BTreeSet<Digest>) -> Result<ImagesUsage, LookupError> {
        let store = Arc::clone(&self.store);
        blocking(move || usage(&store, &required))
            .await
            .unwrap_or(Err(LookupError::Stopped))
    }

    /// Returns, for each of `images`, the bytes that it shares neither with an earlier one nor with an image
    /// outside the list.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read.
    pub async fn additional_sizes(&self, images: Vec<Digest>) -> Result<Vec<u64>, LookupError> {
        let store = Arc::clone(&self.store);
        let measure = move || {
            let records = store.records.images()?;
            let others = records.iter().filter(|record| !images.contains(&record.manifest));
            let mut counted: BTreeSet<PathBuf> = store.path_sizes(others).into_keys().collect();
            let size = |image: &Digest| -> u64 {
                let parts = store.path_sizes(records.iter().find(|record| record.manifest == *image));
                let new = parts.into_iter().filter(|(path, _)| counted.insert(path.clone()));
                new.map(|(_, bytes)| bytes).sum()
            };
            Ok(images.iter().map(size).collect())
        };
        blocking(measure).await.unwrap_or(Err(LookupError::Stopped))
    }
}

impl ImageStore {
    /// Updates the image's last-use time. A failure only makes the image look older, which at worst costs
    /// another pull.
    pub(crate) fn mark_used(&self, manifest: &Digest) {
        let path = self.content.path(manifest);
        let result = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        if let Err(error) = result {
            tracing::debug!(path = %path.display(), error = &error as &dyn std::error::Error, "cannot update the last-use time of an image");
        }
    }

    /// Returns when the image was last loaded, pulled, tagged or used by a container.
    pub(crate) fn last_use(&self, manifest: &Digest) -> SystemTime {
        let metadata = self.content.path(manifest).metadata();
        let modified = metadata.and_then(|metadata| metadata.modified());
        modified.unwrap_or(SystemTime::UNIX_EPOCH)
    }

    /// Returns the size of each distinct file and layer directory of `images`.
    pub(super) fn path_sizes<'a>(
        &self,
        images: impl IntoIterator<Item = &'a ImageRecord>,
    ) -> BTreeMap<PathBuf, u64> {
        let mut parts = BTreeMap::new();
        for image in images {
            let documents = [&image.manifest, &image.config].into_iter().chain(&image.indexes);
            for digest in documents.chain(image.layers.iter().map(|layer| &layer.blob)) {
                parts.entry(self.content.path(digest)).or_insert_with_key(|path| {
                    // A missing file counts as empty.
                    path.metadata().map_or(0, |metadata| metadata.len())
                });
            }
            for layer in &image.layers {
                parts.insert(self.layer_dir(&layer.chain_id), layer.bytes);
            }
        }
        parts
    }
}

fn usage(store: &Arc<ImageStore>, required: &BTreeSet<Digest>) -> Result<ImagesUsage, LookupError> {
    let records = store.records.images()?;
    let mut uses: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for record in &records {
        for path in store.path_sizes([record]).into_keys() {
            *uses.entry(path).or_default() += 1;
        }
    }
    let mut images = Vec::new();
    let mut needed = Vec::new();
    for summary in find::list(store)? {
        // Skip an image that was added after the records were read.
        let Some(record) = records.iter().find(|record| record.manifest == summary.digest) else {
            continue;
        };
        let in_use = summary.containers > 0 || required.contains(&summary.digest);
        if in_use {
            needed.push(record);
        }
        let parts = store.path_sizes([record]);
        let shared = parts
            .iter()
            .filter(|(path, _)| uses.get(*path).is_some_and(|uses| *uses > 1));
        images.push(ImageUsage {
            shared: shared.map(|(_, bytes)| bytes).sum(),
            bytes: parts.values().sum(),
            in_use,
            summary,
        });
    }
    let bytes: u64 = store.path_sizes(&records).values().sum();
    let needed: u64 = store.path_sizes(needed).values().sum();
    Ok(ImagesUsage {
        images,
        bytes,
        reclaimable: bytes.saturating_sub(needed),
    })
}
