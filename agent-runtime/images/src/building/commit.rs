//! Commits a new image from a base image, an optional new layer and a new configuration.
//!
//! The layer is stored as an archive, like a pulled one, so that saving and distributing the image need no
//! special case.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BuildStoreError, FINAL_IMAGE_PREFIX, MountParent, adopt::StepFiles, archive, layer_file};
use crate::content::disk::{DiskError, DiskResult};
use crate::image::config::{ConfigBlob, ContainerConfig, HistoryBlob, ImageConfig, RootfsBlob};
use crate::image::manifest::{Compression, build_manifest};
use crate::image::records::RecordBatch;
use crate::image::staging::{NewImage, Staging, plan_layers};
use crate::image::store::ImageStore;
use crate::image::{Digest, Reference, find, platform};
use crate::snapshot::{SnapshotError, check_id};

/// Layer size from which files are synced while their archive is being hashed. For smaller layers the extra
/// sync costs more than it saves.
const EARLY_SYNC_BYTES: u64 = 32 << 20;

/// The inputs of a new image.
#[derive(Debug, Clone, Default)]
pub struct ImageRecipe {
    /// The base image, or `None` for `FROM scratch`.
    pub base: Option<Digest>,
    /// The ID of the snapshot whose changes become a layer.
    pub changes: Option<String>,
    /// Whether the container has exited and is about to be removed, so that its files can be moved instead of
    /// copied.
    pub consume: bool,
    /// The container's mount points, without a leading slash.
    pub mounted: Vec<PathBuf>,
    /// With `consume`, the directories to leave out if they hold nothing but mount points.
    pub mount_parents: Vec<MountParent>,
    pub config: ImageConfig,
    pub author: String,
    /// Comment for the last history entry.
    pub comment: Option<String>,
    /// Creation time in Unix seconds. If `clamp` is set, also the upper limit for modification times in the
    /// new layer.
    pub created: Option<i64>,
    /// Fraction of the creation time, which orders images that are committed within one second.
    pub created_nanos: i32,
    pub clamp: bool,
    /// The ID and configuration of the container that is committed, if any.
    pub container: Option<(String, ContainerConfig)>,
    /// The image whose history precedes `history`.
    pub history_base: Option<Digest>,
    pub history: Vec<HistoryStep>,
    /// Comment for every entry of `history`.
    pub history_comment: Option<String>,
    pub names: Vec<Reference>,
    /// Cache key for [`crate::image::Images::cached_step`].
    pub key: Option<String>,
}

/// An entry of an image's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryStep {
    pub created_by: String,
    /// Whether the step created a layer.
    pub layer: bool,
}

/// The result of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedImage {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
    /// Whether a layer was added. False if nothing changed.
    pub layer: bool,
}

pub(super) fn commit_image(
    store: &Arc<ImageStore>,
    mut recipe: ImageRecipe,
) -> Result<CommittedImage, BuildStoreError> {
    let base = match &recipe.base {
        Some(image) => {
            let record = store.image_by_digest(image)?;
            Some(record.ok_or_else(|| SnapshotError::NoImage { image: image.clone() })?)
        }
        None => None,
    };
    let mut layers: Vec<(Digest, Digest)> = base
        .iter()
        .flat_map(|record| &record.layers)
        .map(|layer| (layer.blob.clone(), layer.diff_id.clone()))
        .collect();
    let staging = Staging::begin(store)?;
    let new = add_layer(store, &staging, &recipe, &mut layers)?;
    if let Some(step) = recipe.history.last_mut()
        && recipe.changes.is_some()
    {
        step.layer = new;
    }
    let key = recipe.key.clone();
    let image = stage_documents(store, &staging, recipe, layers)?;
    // A step that changed nothing yields its base image again. Skip the commit and its disk sync.
    if !image.names.is_empty() || !reuse(store, &image.manifest)? {
        staging.commit(std::slice::from_ref(&image))?;
    }
    if let Some(key) = key {
        record_step(store, &key, &image.manifest)?;
    }
    Ok(CommittedImage {
        id: image.config,
        digest: image.manifest,
        layer: new,
    })
}

/// Returns whether the store has the image, and marks it as used so that a concurrent prune keeps it.
fn reuse(store: &ImageStore, manifest: &Digest) -> Result<bool, BuildStoreError> {
    let _guard = store.commit_lock();
    let is_stored = store.records.image(manifest)?.is_some();
    if is_stored {
        store.mark_used(manifest);
    }
    Ok(is_stored)
}

fn record_step(store: &ImageStore, key: &str, manifest: &Digest) -> Result<(), BuildStoreError> {
    let _guard = store.commit_lock();
    if store.records.step(key)?.as_ref() == Some(manifest) {
        return Ok(());
    }
    let mut changes = RecordBatch::default();
    // Once per build, drop cache entries whose images have been removed.
    if key.starts_with(FINAL_IMAGE_PREFIX) {
        for (old, image) in store.records.steps()? {
            if store.records.image(&image)?.is_none() {
                changes.remove_step(&old);
            }
        }
    }
    changes.put_step(key, manifest)?;
    Ok(store.records.apply(changes)?)
}

/// Stages the container's changes as a layer. Returns false if there are none.
fn add_layer(
    store: &ImageStore,
    staging: &Staging,
    recipe: &ImageRecipe,
    layers: &mut Vec<(Digest, Digest)>,
) -> Result<bool, BuildStoreError> {
    let Some(container) = &recipe.changes else {
        return Ok(false);
    };
    check_id(container)?;
    let upper = store.containers_dir().join(container).join("upper");
    let files = StepFiles {
        upper: &upper,
        mount_parents: &recipe.mount_parents,
        mounted: &recipe.mounted,
        max_mtime: if recipe.clamp { recipe.created } else { None },
    };
    let layer = staging.dir().unique_path();
    let moved = recipe.consume.then(|| files.move_to(&layer)).transpose()?;
    let source = if moved.is_some() { &layer } else { &upper };
    let (blob, has_changes) = std::thread::scope(|scope| {
        let is_large = moved
            .as_ref()
            .is_some_and(|moved| moved.bytes >= EARLY_SYNC_BYTES);
        let syncing =
            is_large.then(|| std::thread::Builder::new().spawn_scoped(scope, || sync_file_system(source)));
        let written = layer_file::stage(staging.dir(), |writer| {
            archive::write(source, files.mounted, files.max_mtime, writer)
        });
        // Check this sync's result, although the commit syncs again: the kernel reports a writeback error
        // only once.
        if let Some(Ok(thread)) = syncing {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        written
    })?;
    if !has_changes {
        return Ok(false);
    }
    layers.push((blob.digest.clone(), blob.digest.clone()));
    staging.add_blob(blob);
    if let Some(plan) = plan_layers(layers).pop()
        && !staging.has_layer(&plan.chain_id)
    {
        match moved {
            Some(moved) => staging.add_layer(plan.chain_id, layer, moved),
            None => staging.unpack_blob(&plan)?,
        }
    }
    Ok(true)
}

fn sync_file_system(path: &Path) -> Result<(), DiskError> {
    rustix::fs::syncfs(File::open(path).on("open", path)?).on("sync", path)
}

/// Stages the image's configuration and manifest.
fn stage_documents(
    store: &ImageStore,
    staging: &Staging,
    recipe: ImageRecipe,
    layers: Vec<(Digest, Digest)>,
) -> Result<NewImage, BuildStoreError> {
    let host = platform::host();
    let created = recipe
        .created
        .and_then(|seconds| jiff::Timestamp::new(seconds, recipe.created_nanos).ok());
    let created = created.map(|time| time.to_string());
    let mut history = match &recipe.history_base {
        Some(image) => find::history(store, image)?,
        None => Vec::new(),
    };
    history.extend(recipe.history.into_iter().map(|step| HistoryBlob {
        created: created.clone(),
        created_by: Some(step.created_by),
        comment: recipe.history_comment.clone(),
        empty_layer: !step.layer,
    }));
    if let Some(last) = history.last_mut()
        && recipe.comment.is_some()
    {
        last.comment = recipe.comment;
    }
    let blob = ConfigBlob {
        created,
        author: recipe.author,
        architecture: host.architecture,
        os: host.os,
        variant: host.variant,
        config: recipe.config,
        container: recipe.container.as_ref().map(|(id, _)| id.clone()),
        container_config: recipe.container.map(|(_, config)| config),
        rootfs: RootfsBlob {
            kind: "layers".to_owned(),
            diff_ids: layers.iter().map(|(_, diff_id)| diff_id.clone()).collect(),
        },
        history,
    };
    let stage = |bytes: &[u8]| -> Result<(Digest, u64), DiskError> {
        let staged = staging.dir().put(bytes)?;
        let described = (staged.digest.clone(), staged.size);
        staging.add_blob(staged);
        Ok(described)
    };
    let mut described = Vec::new();
    for (blob, _) in &layers {
        let path = staging
            .blob_path(blob)
            .unwrap_or_else(|| store.content.path(blob));
        let size = path.metadata().on("read", &path)?.len();
        described.push((blob.clone(), size, Compression::detect_file(&path)?));
    }
    let config = stage(&serde_json::to_vec(&blob)?)?;
    let (manifest, _) = stage(&build_manifest(config.clone(), &described)?)?;
    Ok(NewImage {
        manifest,
        config: config.0,
        layers,
        index: None,
        names: recipe.names,
    })
}
