//! The staging area of one load, import or pull, and the commit that publishes it.
//!
//! Until the commit, everything is in the operation's own directory, which is removed on drop. An error, a
//! cancellation or a crash therefore leaves no trace. The commit syncs the file system once, renames the
//! files into place and writes the records.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::digest::{Digest, chain_ids};
use super::records::{ImageRecord, LayerRecord, RecordBatch, RecordError};
use super::reference::Reference;
use super::store::{ImageStore, Pins};
use crate::content::crash_point::step;
use crate::content::disk::{DiskError, DiskResult};
use crate::content::{BlobWriter, StageDir, StagedBlob, sync_directory};
use crate::unpack::{Layer, TarError, UnpackError, UnpackSummary, inherit_implied_attributes, unpack_layer};

/// Buffer size for reading a blob, to avoid one read per tar header.
const READ_BYTES: usize = 128 << 10;

/// An error from unpacking or committing an image.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// A file operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The metadata could not be written.
    #[error(transparent)]
    Records(#[from] RecordError),
    /// A layer could not be unpacked.
    #[error("layer {layer} of the image cannot be unpacked")]
    Unpack {
        layer: Digest,
        #[source]
        source: UnpackError,
    },
    /// A layer's content does not match the diff ID in the image's configuration.
    #[error(
        "layer {layer} is not what the image says: its contents have digest {found}, expected {expected}"
    )]
    DiffId {
        layer: Digest,
        expected: Digest,
        found: Digest,
    },
    /// A blob or layer is neither staged nor in the store.
    #[error("part {digest} of the image is missing")]
    Missing { digest: Digest },
}

/// An image to commit. All its parts are staged or in the store.
#[derive(Debug, Clone)]
pub(crate) struct NewImage {
    pub(crate) manifest: Digest,
    pub(crate) config: Digest,
    /// The (blob digest, diff ID) of each layer, bottom first.
    pub(crate) layers: Vec<(Digest, Digest)>,
    pub(crate) index: Option<Digest>,
    /// References to point at the image, with tags or digests.
    pub(crate) names: Vec<Reference>,
}

/// One layer to unpack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LayerPlan {
    pub(crate) blob: Digest,
    pub(crate) diff_id: Digest,
    pub(crate) chain_id: Digest,
}

impl LayerPlan {
    /// Returns whether the blob, whose own digest is verified, may have contents with this digest. `docker plugin
    /// create` stores the compressed blob's digest as the diff ID, which identifies the contents just as well.
    pub(crate) fn accepts(&self, contents: &Digest) -> bool {
        self.diff_id == *contents || self.diff_id == self.blob
    }
}

/// Computes the chain IDs of (blob digest, diff ID) pairs, bottom first.
pub(crate) fn plan_layers(layers: &[(Digest, Digest)]) -> Vec<LayerPlan> {
    let diff_ids: Vec<Digest> = layers.iter().map(|(_, diff_id)| diff_id.clone()).collect();
    let plans = layers
        .iter()
        .zip(chain_ids(&diff_ids))
        .map(|((blob, diff_id), chain_id)| LayerPlan {
            blob: blob.clone(),
            diff_id: diff_id.clone(),
            chain_id,
        });
    plans.collect()
}

#[derive(Debug)]
struct StagedLayer {
    path: PathBuf,
    unpacked: UnpackSummary,
}

/// The staged blobs and layers of one operation, shared by its threads.
#[derive(Debug)]
pub(crate) struct Staging {
    store: Arc<ImageStore>,
    dir: StageDir,
    files: Mutex<StagedFiles>,
}

#[derive(Debug)]
struct StagedFiles {
    blobs: BTreeMap<Digest, StagedBlob>,
    /// Keyed by chain ID.
    layers: BTreeMap<Digest, StagedLayer>,
    pins: Pins,
}

impl Staging {
    pub(crate) fn begin(store: &Arc<ImageStore>) -> Result<Self, DiskError> {
        let files = StagedFiles {
            blobs: BTreeMap::new(),
            layers: BTreeMap::new(),
            pins: store.pin([]),
        };
        Ok(Self {
            store: Arc::clone(store),
            dir: store.content.stage()?,
            files: Mutex::new(files),
        })
    }

    pub(crate) fn dir(&self) -> &StageDir {
        &self.dir
    }

    pub(crate) fn add_blob(&self, blob: StagedBlob) {
        let mut files = self.files();
        files.pins.add([blob.digest.clone()]);
        files.blobs.entry(blob.digest.clone()).or_insert(blob);
    }

    /// Returns the path of a blob that is staged or in the store, and protects it from garbage collection.
    pub(crate) fn blob_path(&self, digest: &Digest) -> Option<PathBuf> {
        let mut files = self.files();
        if let Some(staged) = files.blobs.get(digest) {
            return Some(staged.path.clone());
        }
        files.pins.add([digest.clone()]);
        self.store
            .content
            .has(digest)
            .then(|| self.store.content.path(digest))
    }

    /// Returns whether the layer is already unpacked, in the staging area or in the store, and protects it
    /// from garbage collection.
    pub(crate) fn has_layer(&self, chain_id: &Digest) -> bool {
        let mut files = self.files();
        files.pins.add([chain_id.clone()]);
        files.layers.contains_key(chain_id) || self.store.has_layer(chain_id)
    }

    /// Unpacks a layer from a blob that is staged or in the store.
    pub(crate) fn unpack_blob(&self, plan: &LayerPlan) -> Result<(), CommitError> {
        let Some(path) = self.blob_path(&plan.blob) else {
            return Err(CommitError::Missing {
                digest: plan.blob.clone(),
            });
        };
        let file = File::open(&path).on("open", &path)?;
        self.unpack_reader(plan, BufReader::with_capacity(READ_BYTES, file))
    }

    /// Unpacks a layer from a stream and verifies its diff ID.
    pub(crate) fn unpack_reader(
        &self,
        plan: &LayerPlan,
        reader: impl Read + Send,
    ) -> Result<(), CommitError> {
        let path = self.dir.unique_path();
        std::fs::create_dir(&path).on("create", &path)?;
        let layer = unpack_layer(reader, &path, self.store.limits).map_err(|source| CommitError::Unpack {
            layer: plan.blob.clone(),
            source,
        })?;
        if !plan.accepts(&layer.diff_id) {
            return Err(CommitError::DiffId {
                layer: plan.blob.clone(),
                expected: plan.diff_id.clone(),
                found: layer.diff_id,
            });
        }
        self.add_layer(plan.chain_id.clone(), path, layer.unpacked);
        Ok(())
    }

    /// Reads a stream to its end, storing it as a blob and unpacking it at the same time. Neither result is
    /// added to the staging area: the caller must verify them first.
    pub(crate) fn receive(&self, reader: impl Read + Send) -> Result<ReceivedLayer, ReceiveError> {
        let path = self.dir.unique_path();
        std::fs::create_dir(&path).on("create", &path)?;
        let mut tee = Tee {
            reader,
            writer: self.dir.blob_writer()?,
            failed: None,
        };
        let layer = unpack_layer(&mut tee, &path, self.store.limits).and_then(|layer| {
            let drained = std::io::copy(&mut tee, &mut std::io::sink());
            drained.map_err(|source| TarError::Read { offset: 0, source })?;
            Ok(layer)
        });
        if let Some(error) = tee.failed {
            return Err(ReceiveError::Disk(error));
        }
        Ok(ReceivedLayer {
            blob: tee.writer.finish(),
            path,
            layer: layer.map_err(ReceiveError::Unpack)?,
        })
    }

    pub(crate) fn add_layer(&self, chain_id: Digest, path: PathBuf, unpacked: UnpackSummary) {
        let mut files = self.files();
        files.pins.add([chain_id.clone()]);
        files
            .layers
            .entry(chain_id)
            .or_insert(StagedLayer { path, unpacked });
    }

    /// Commits the images atomically.
    pub(crate) fn commit(self, images: &[NewImage]) -> Result<Vec<ImageRecord>, CommitError> {
        let store = Arc::clone(&self.store);
        let result = self.try_commit(images);
        // Release the pins so that garbage collection can remove the leftovers of a failed commit.
        drop(self);
        if result.is_err()
            && let Err(error) = store.collect_garbage()
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "cannot remove the leftovers of a failed commit; they will be removed at the next start"
            );
        }
        result
    }

    fn try_commit(&self, images: &[NewImage]) -> Result<Vec<ImageRecord>, CommitError> {
        let mut files = self.files();
        let mut records = Vec::new();
        for image in images {
            records.push(self.build_record(image, &files)?);
        }
        self.inherit_implied_dirs(&records, &files)?;
        step("commit.1-begun");
        let root = self.store.dir();
        let handle = File::open(root).on("open", root)?;
        rustix::fs::syncfs(&handle).on("sync", root)?;

        step("commit.2-synced");

        let _guard = self.store.commit_lock();
        for blob in std::mem::take(&mut files.blobs).into_values() {
            if images.iter().any(|image| image.needs(&blob.digest)) && !self.store.content.has(&blob.digest) {
                self.store.content.commit(&blob)?;
            }
        }
        step("commit.3-blobs-visible");
        for (chain_id, layer) in std::mem::take(&mut files.layers) {
            let target = self.store.layer_dir(&chain_id);
            // A concurrent operation may have committed the same layer.
            if !target.exists() {
                std::fs::rename(&layer.path, &target).on("create", &target)?;
            }
        }
        self.store.content.sync_directory()?;
        sync_directory(&self.store.layers_dir())?;
        step("commit.4-layers-visible");
        self.write_records(images, &mut records)?;
        step("commit.5-recorded");
        Ok(records)
    }

    /// Checks that all parts of `image` are present and returns its record.
    fn build_record(&self, image: &NewImage, files: &StagedFiles) -> Result<ImageRecord, CommitError> {
        let missing = |digest: &Digest| CommitError::Missing {
            digest: digest.clone(),
        };
        let documents = [Some(&image.manifest), Some(&image.config), image.index.as_ref()];
        let blobs = documents
            .into_iter()
            .flatten()
            .chain(image.layers.iter().map(|(blob, _)| blob));
        for digest in blobs {
            if !files.blobs.contains_key(digest) && !self.store.content.has(digest) {
                return Err(missing(digest));
            }
        }
        let sizes = self.store.layer_sizes()?;
        let mut layers = Vec::new();
        for LayerPlan {
            blob,
            diff_id,
            chain_id,
        } in plan_layers(&image.layers)
        {
            let bytes = match files.layers.get(&chain_id) {
                Some(staged) => staged.unpacked.bytes,
                None if self.store.has_layer(&chain_id) => sizes.get(&chain_id).copied().unwrap_or(0),
                None => return Err(missing(&chain_id)),
            };
            layers.push(LayerRecord {
                blob,
                diff_id,
                chain_id,
                bytes,
            });
        }
        Ok(ImageRecord {
            manifest: image.manifest.clone(),
            config: image.config.clone(),
            layers,
            indexes: image.index.iter().cloned().collect(),
        })
    }

    /// Copies attributes from lower layers to the directories that a staged layer's archive uses as parents
    /// but does not list. Layers are processed bottom first.
    fn inherit_implied_dirs(&self, records: &[ImageRecord], files: &StagedFiles) -> Result<(), DiskError> {
        let path_of = |chain_id: &Digest| match files.layers.get(chain_id) {
            Some(staged) => staged.path.clone(),
            None => self.store.layer_dir(chain_id),
        };
        for record in records {
            let mut lowers: Vec<PathBuf> = Vec::new();
            for layer in &record.layers {
                if let Some(staged) = files.layers.get(&layer.chain_id) {
                    inherit_implied_attributes(&staged.path, &staged.unpacked.implied, &lowers)?;
                }
                lowers.insert(0, path_of(&layer.chain_id));
            }
        }
        Ok(())
    }

    fn write_records(&self, images: &[NewImage], records: &mut [ImageRecord]) -> Result<(), RecordError> {
        let mut changes = RecordBatch::default();
        for (image, record) in images.iter().zip(records) {
            if let Some(existing) = self.store.records.image(&record.manifest)? {
                let new = std::mem::take(&mut record.indexes);
                record.indexes = existing.indexes;
                let unknown = new.into_iter().find(|index| !record.indexes.contains(index));
                record.indexes.extend(unknown);
            }
            changes.put_image(record)?;
            for name in &image.names {
                changes.put_name(name, &record.manifest)?;
            }
            self.store.mark_used(&record.manifest);
        }
        self.store.records.apply(changes)
    }

    fn files(&self) -> MutexGuard<'_, StagedFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A blob and the layer unpacked from it.
#[derive(Debug)]
pub(crate) struct ReceivedLayer {
    pub(crate) blob: StagedBlob,
    pub(crate) path: PathBuf,
    pub(crate) layer: Layer,
}

/// An error from receiving a layer.
#[derive(Debug)]
pub(crate) enum ReceiveError {
    Disk(DiskError),
    Unpack(UnpackError),
}

impl From<DiskError> for ReceiveError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// A reader that copies its data to a blob.
struct Tee<R> {
    reader: R,
    writer: BlobWriter,
    failed: Option<DiskError>,
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.reader.read(buffer)?;
        if let Err(source) = self.writer.write_all(&buffer[..read]) {
            self.failed = Some(DiskError::new("write", self.writer.path(), source));
            return Err(std::io::Error::other("the blob could not be written"));
        }
        Ok(read)
    }
}

impl NewImage {
    fn needs(&self, blob: &Digest) -> bool {
        self.manifest == *blob
            || self.config == *blob
            || self.index.as_ref() == Some(blob)
            || self.layers.iter().any(|(layer, _)| layer == blob)
    }
}
