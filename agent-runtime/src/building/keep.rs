//! An image made of another one's layers, with a further layer and settings of its own.
//!
//! The layer is written as an archive like one that was pulled, so that saving the image and giving it to other nodes
//! need nothing new.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BuildingError, FINISHED, adopt::StepFiles, archive, layer_file};
use crate::container::id::ContainerId;
use crate::content::disk::{DiskError, DiskResult};
use crate::image::config::{ConfigBlob, ContainerConfig, HistoryBlob, ImageConfig, RootfsBlob};
use crate::image::manifest::{Compression, build_manifest};
use crate::image::records::Changes;
use crate::image::staging::{NewImage, Staging, plan_layers};
use crate::image::store::ImageStore;
use crate::image::{Digest, Reference, find, platform};
use crate::snapshot::SnapshotError;

/// From this size on, a step's files go to the disk while their archive is hashed. Below it a second sync costs more.
const EARLY_SYNC_BYTES: u64 = 32 << 20;

/// What an image is made of.
#[derive(Debug, Clone, Default)]
pub struct Layered {
    /// The image whose layers lie below; none for an image from nothing.
    pub below: Option<Digest>,
    /// The container whose changes become a layer.
    pub changes: Option<ContainerId>,
    /// That container has ended and is about to be removed: its files are moved into the layer, not copied.
    pub consume: bool,
    /// Where something was mounted in it, without a slash in front.
    pub mounted: Vec<PathBuf>,
    pub config: ImageConfig,
    pub author: String,
    /// What the last line of the history says besides.
    pub comment: Option<String>,
    /// Unix seconds. No file of the new layer is younger if `clamp` says so.
    pub created: Option<i64>,
    pub clamp: bool,
    /// The container that the image is made of, as it was run.
    pub container: Option<(ContainerId, ContainerConfig)>,
    /// The image whose history comes first.
    pub history_of: Option<Digest>,
    pub history: Vec<HistoryStep>,
    pub names: Vec<Reference>,
    /// What [`crate::image::Images::step`] finds it by.
    pub key: Option<String>,
}

/// A line of an image's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryStep {
    pub created_by: String,
    /// Whether it made a layer.
    pub layer: bool,
}

/// The image that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
    /// Whether the changes made a layer: there may have been none.
    pub layer: bool,
}

pub(super) fn keep(store: &Arc<ImageStore>, mut layered: Layered) -> Result<Kept, BuildingError> {
    let below = match &layered.below {
        Some(image) => {
            let record = store.image_by_digest(image)?;
            Some(record.ok_or_else(|| SnapshotError::NoImage { image: image.clone() })?)
        }
        None => None,
    };
    let mut layers: Vec<(Digest, Digest)> = below
        .iter()
        .flat_map(|record| &record.layers)
        .map(|layer| (layer.blob.clone(), layer.diff_id.clone()))
        .collect();
    let staging = Staging::begin(store)?;
    let new = add_layer(store, &staging, &layered, &mut layers)?;
    if let Some(step) = layered.history.last_mut().filter(|_| layered.changes.is_some()) {
        step.layer = new;
    }
    let key = layered.key.clone();
    let image = describe(store, &staging, layered, layers)?;
    // A step that changed nothing describes the image below it again, and a commit would sync the disk for nothing.
    if !image.names.is_empty() || !reuse(store, &image.manifest)? {
        staging.commit(std::slice::from_ref(&image))?;
    }
    if let Some(key) = key {
        record_step(store, &key, &image.manifest)?;
    }
    Ok(Kept {
        id: image.config,
        digest: image.manifest,
        layer: new,
    })
}

/// Whether the store has the image. It counts as used then, so that a prune that is under way leaves it.
fn reuse(store: &ImageStore, manifest: &Digest) -> Result<bool, BuildingError> {
    let _guard = store.commit_lock();
    let is_stored = store.records.image(manifest)?.is_some();
    if is_stored {
        store.note_use(manifest);
    }
    Ok(is_stored)
}

fn record_step(store: &ImageStore, key: &str, manifest: &Digest) -> Result<(), BuildingError> {
    let _guard = store.commit_lock();
    if store.records.step(key)?.as_ref() == Some(manifest) {
        return Ok(());
    }
    let mut changes = Changes::default();
    // Once in a build, the steps whose images were removed are forgotten.
    if key.starts_with(FINISHED) {
        for (old, of) in store.records.steps()? {
            if store.records.image(&of)?.is_none() {
                changes.remove_step(&old);
            }
        }
    }
    changes.put_step(key, manifest)?;
    Ok(store.records.apply(changes)?)
}

/// Stages the archive and the files of the changes, if there are any.
fn add_layer(
    store: &ImageStore,
    staging: &Staging,
    layered: &Layered,
    layers: &mut Vec<(Digest, Digest)>,
) -> Result<bool, BuildingError> {
    let Some(container) = &layered.changes else {
        return Ok(false);
    };
    let upper = store.containers_dir().join(container.as_str()).join("upper");
    let below = plan_layers(layers).into_iter().rev();
    let lowers: Vec<PathBuf> = below.map(|plan| store.layer_dir(&plan.chain_id)).collect();
    let files = StepFiles {
        upper: &upper,
        lowers: &lowers,
        mounted: &layered.mounted,
        latest: layered.created.filter(|_| layered.clamp),
    };
    let layer = staging.dir().fresh();
    let moved = layered.consume.then(|| files.move_to(&layer)).transpose()?;
    let source = if moved.is_some() { &layer } else { &upper };
    let (blob, has_changes) = std::thread::scope(|scope| {
        let is_large = moved
            .as_ref()
            .is_some_and(|moved| moved.bytes >= EARLY_SYNC_BYTES);
        let syncing =
            is_large.then(|| std::thread::Builder::new().spawn_scoped(scope, || sync_file_system(source)));
        let written = layer_file::stage(staging.dir(), |writer| {
            archive::write(source, files.mounted, files.latest, writer)
        });
        // The commit syncs again, but the kernel reports a failed write only once.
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

/// Stages configuration and manifest.
fn describe(
    store: &ImageStore,
    staging: &Staging,
    layered: Layered,
    layers: Vec<(Digest, Digest)>,
) -> Result<NewImage, BuildingError> {
    let host = platform::host();
    let created = layered
        .created
        .and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    let created = created.map(|time| time.to_string());
    let mut history = match &layered.history_of {
        Some(image) => find::history(store, image)?,
        None => Vec::new(),
    };
    history.extend(layered.history.into_iter().map(|step| HistoryBlob {
        created: created.clone(),
        created_by: Some(step.created_by),
        comment: None,
        empty_layer: !step.layer,
    }));
    if let Some(last) = history.last_mut().filter(|_| layered.comment.is_some()) {
        last.comment = layered.comment;
    }
    let blob = ConfigBlob {
        created,
        author: layered.author,
        architecture: host.architecture,
        os: host.os,
        variant: host.variant,
        config: layered.config,
        container: layered.container.as_ref().map(|(id, _)| id.to_string()),
        container_config: layered.container.map(|(_, config)| config),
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
        described.push((blob.clone(), size, Compression::of_file(&path)?));
    }
    let config = stage(&serde_json::to_vec(&blob)?)?;
    let (manifest, _) = stage(&build_manifest(config.clone(), &described)?)?;
    Ok(NewImage {
        manifest,
        config: config.0,
        layers,
        index: None,
        names: layered.names,
    })
}
