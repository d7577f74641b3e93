//! Looks up images by name, digest or ID prefix, and builds Docker-style listings and details.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;

use super::config::{ConfigBlob, HistoryBlob, ImageConfig};
use super::digest::Digest;
use super::manifest::{DocumentError, MAX_DOCUMENT_BYTES, parse_config};
use super::records::{ImageRecord, RecordError};
use super::reference::Reference;
use super::store::ImageStore;
use super::types::{ImageDetails, ImageGraphDriver, ImageRootfs, ImageSummary, StoredImages};
use crate::content::BlobError;
use crate::content::disk::{DiskError, DiskResult};
use crate::snapshot::lease;

/// An error from looking up or reading an image.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    /// No image has this name.
    #[error("no image {name:?} on this node; \"image ls\" shows what there is")]
    NotFound { name: String },
    /// The blob does not belong to the image.
    #[error("image {image} on this node has no blob {blob}; it may belong to another platform")]
    NoBlob { image: Digest, blob: Digest },
    /// The ID prefix matches several images.
    #[error("{name:?} is the beginning of {count} image ids; give more digits, or a name")]
    Ambiguous { name: String, count: usize },
    /// A blob of the image cannot be read.
    #[error("the image cannot be read")]
    Blob(#[from] BlobError),
    /// A manifest or configuration is invalid.
    #[error("the image cannot be read")]
    Document(#[from] DocumentError),
    /// The metadata cannot be read.
    #[error("the image store cannot be read")]
    Records(#[from] RecordError),
    /// The containers' directories cannot be read.
    #[error("the image store cannot be read")]
    Disk(#[from] DiskError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// How a user-supplied name matched an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ImageMatch {
    /// Matched by reference. Holds the reference and the manifest digest.
    Name(Reference, Digest),
    /// Matched by ID or digest prefix.
    Id(Digest),
}

impl ImageMatch {
    pub(crate) fn image(&self) -> &Digest {
        match self {
            Self::Name(_, image) | Self::Id(image) => image,
        }
    }
}

/// Resolves a reference to a local manifest digest. As in Docker, a digest takes precedence over a tag.
pub(crate) fn resolve(store: &ImageStore, reference: &Reference) -> Result<Option<Digest>, LookupError> {
    if let Some(digest) = reference.digest() {
        if let Some(image) = store
            .records
            .lookup_name(&reference.with_digest(digest.clone()))?
        {
            return Ok(Some(image));
        }
        return Ok(store.image_by_digest(digest)?.map(|image| image.manifest));
    }
    Ok(store.records.lookup_name(reference)?)
}

/// The local resolution of a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalImage {
    /// The digest to pin the reference to, so that all nodes run the same image.
    pub digest: Digest,
    /// Whether the image came from a registry by tag. The registry's tag may point to a newer image by now.
    pub may_have_moved: bool,
}

/// Returns the digest to pin for a local image. Prefers the registry's digest, so that other nodes can pull
/// it for their own platform, and falls back to the manifest digest.
pub(crate) fn resolve_shared(
    store: &ImageStore,
    reference: &Reference,
) -> Result<Option<LocalImage>, LookupError> {
    let Some(image) = resolve(store, reference)? else {
        return Ok(None);
    };
    if let Some(digest) = reference.digest() {
        return Ok(Some(LocalImage {
            digest: digest.clone(),
            may_have_moved: false,
        }));
    }
    let names = store.records.names()?.into_iter();
    let shared = names.filter(|(name, target)| {
        *target == image
            && (name.registry(), name.repository()) == (reference.registry(), reference.repository())
    });
    // Sort index digests before the manifest's own digest, since an index serves every platform.
    let mut digests: Vec<Digest> = shared.filter_map(|(name, _)| name.digest().cloned()).collect();
    digests.sort_by_key(|digest| *digest == image);
    let pulled = digests.into_iter().next();
    Ok(Some(LocalImage {
        may_have_moved: pulled.is_some(),
        digest: pulled.unwrap_or(image),
    }))
}

/// Finds an image by reference or ID prefix. A pulled and a loaded copy have one ID and the same files, so either serves.
pub(crate) fn find(store: &ImageStore, text: &str) -> Result<ImageMatch, LookupError> {
    find_copy(store, text, true)
}

/// Like [`find`]. Unless `accepts_any`, an ID with several copies is ambiguous.
pub(crate) fn find_copy(
    store: &ImageStore,
    text: &str,
    accepts_any: bool,
) -> Result<ImageMatch, LookupError> {
    let not_found = || LookupError::NotFound {
        name: text.chars().take(300).collect(),
    };
    let reference: Option<Reference> = text.parse().ok();
    if let Some(reference) = &reference
        && let Some(image) = resolve(store, reference)?
    {
        let name = match reference.digest() {
            Some(digest) => reference.with_digest(digest.clone()),
            None => reference.clone(),
        };
        return Ok(ImageMatch::Name(name, image));
    }
    let prefix = text.strip_prefix("sha256:").unwrap_or(text);
    let is_id =
        (1..=64).contains(&prefix.len()) && prefix.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if !is_id {
        return Err(not_found());
    }
    let has_prefix = |digest: &Digest| digest.hex().starts_with(prefix);
    let mut matches = Vec::new();
    for image in store.records.images()? {
        if has_prefix(&image.config) || has_prefix(&image.manifest) || image.indexes.iter().any(has_prefix) {
            matches.push(image);
        }
    }
    matches.dedup_by(|a, b| accepts_any && a.config == b.config);
    match matches.len() {
        0 => Err(not_found()),
        1 => matches
            .pop()
            .map(|it| ImageMatch::Id(it.manifest))
            .ok_or_else(not_found),
        count => Err(LookupError::Ambiguous {
            name: text.to_owned(),
            count,
        }),
    }
}

pub(crate) fn config(store: &ImageStore, digest: &Digest) -> Result<ImageConfig, LookupError> {
    let image = store.image_by_digest(digest)?;
    let image = image.ok_or_else(|| LookupError::NotFound {
        name: digest.to_string(),
    })?;
    store.mark_used(&image.manifest);
    Ok(config_blob(store, &image)?.config)
}

/// Returns the raw configuration and manifest.
pub(crate) fn documents(store: &ImageStore, digest: &Digest) -> Result<(Vec<u8>, Vec<u8>), LookupError> {
    let image = store.image_by_digest(digest)?;
    let image = image.ok_or_else(|| LookupError::NotFound {
        name: digest.to_string(),
    })?;
    let config = store.content.read(&image.config, MAX_DOCUMENT_BYTES)?;
    let manifest = store.content.read(&image.manifest, MAX_DOCUMENT_BYTES)?;
    Ok((config, manifest))
}

/// Opens a blob of an image. The file stays readable even if the image is removed.
pub(crate) fn open_blob(store: &ImageStore, image: &Digest, blob: &Digest) -> Result<File, LookupError> {
    let record = store.image_by_digest(image)?;
    let record = record.ok_or_else(|| LookupError::NotFound {
        name: image.to_string(),
    })?;
    let has_blob = [&record.manifest, &record.config]
        .into_iter()
        .chain(&record.indexes)
        .chain(record.layers.iter().map(|layer| &layer.blob))
        .any(|digest| digest == blob);
    if !has_blob {
        return Err(LookupError::NoBlob {
            image: image.clone(),
            blob: blob.clone(),
        });
    }
    let path = store.content.path(blob);
    Ok(File::open(&path).on("open", &path)?)
}

pub(crate) fn config_blob(store: &ImageStore, image: &ImageRecord) -> Result<ConfigBlob, LookupError> {
    let bytes = store.content.read(&image.config, MAX_DOCUMENT_BYTES)?;
    Ok(parse_config(
        &bytes,
        &format!("configuration {}", image.config),
        image.layers.len(),
    )?)
}

/// Returns the history of an image.
pub(crate) fn history(store: &ImageStore, digest: &Digest) -> Result<Vec<HistoryBlob>, LookupError> {
    let image = store.image_by_digest(digest)?;
    let image = image.ok_or_else(|| LookupError::NotFound {
        name: digest.to_string(),
    })?;
    Ok(config_blob(store, &image)?.history)
}

/// The (repo tags, repo digests) of each image.
type NamesByImage = BTreeMap<Digest, (Vec<String>, Vec<String>)>;

fn names(store: &ImageStore) -> Result<NamesByImage, LookupError> {
    let mut by_image: NamesByImage = BTreeMap::new();
    for (name, image) in store.records.names()? {
        let (tags, digests) = by_image.entry(image).or_default();
        if name.digest().is_some() {
            digests.push(name.familiar());
        } else {
            tags.push(name.familiar());
        }
    }
    Ok(by_image)
}

pub(crate) fn list(store: &Arc<ImageStore>) -> Result<Vec<ImageSummary>, LookupError> {
    let mut names = names(store)?;
    let leases = lease::list(&store.containers_dir())?;
    let steps: BTreeSet<Digest> = store
        .records
        .steps()?
        .into_iter()
        .filter(|(key, _)| !key.starts_with(crate::building::FINAL_IMAGE_PREFIX))
        .map(|(_, image)| image)
        .collect();
    let mut summaries = Vec::new();
    for image in store.records.images()? {
        let (repo_tags, repo_digests) = names.remove(&image.manifest).unwrap_or_default();
        let config = config_blob(store, &image)?;
        summaries.push(ImageSummary {
            is_step: repo_tags.is_empty() && repo_digests.is_empty() && steps.contains(&image.manifest),
            id: image.config,
            containers: leases
                .iter()
                .filter(|(_, lease)| lease.holds(&image.manifest))
                .count(),
            last_use: store.last_use(&image.manifest),
            digest: image.manifest,
            repo_tags,
            repo_digests,
            created: unix_seconds(config.created.as_deref()),
            size: image.layers.iter().map(|layer| layer.bytes).sum(),
            labels: config.config.labels,
        });
    }
    summaries.sort_by(|a, b| (&a.repo_tags, &a.id).cmp(&(&b.repo_tags, &b.id)));
    Ok(summaries)
}

pub(crate) fn stored(store: &Arc<ImageStore>) -> Result<StoredImages, LookupError> {
    let images = store.records.images()?;
    let layers = images.iter().flat_map(|image| &image.layers);
    let layers: BTreeMap<_, u64> = layers.map(|layer| (&layer.chain_id, layer.bytes)).collect();
    Ok(StoredImages {
        images: images.len(),
        bytes: layers.values().sum(),
    })
}

pub(crate) fn inspect(store: &Arc<ImageStore>, name: &str) -> Result<ImageDetails, LookupError> {
    let manifest = find(store, name)?.image().clone();
    let image = store.image_by_digest(&manifest)?;
    let image = image.ok_or_else(|| LookupError::NotFound {
        name: name.to_owned(),
    })?;
    let (repo_tags, repo_digests) = names(store)?.remove(&image.manifest).unwrap_or_default();
    let config = config_blob(store, &image)?;
    let comment = config
        .history
        .last()
        .and_then(|last| last.comment.clone())
        .unwrap_or_default();
    Ok(ImageDetails {
        id: image.config,
        digest: image.manifest,
        repo_tags,
        repo_digests,
        comment,
        created: config.created.unwrap_or_default(),
        author: config.author,
        config: config.config,
        architecture: config.architecture,
        variant: config.variant,
        os: config.os,
        size: image.layers.iter().map(|layer| layer.bytes).sum(),
        layer_sizes: image.layers.iter().map(|layer| layer.bytes).collect(),
        graph_driver: ImageGraphDriver {
            name: "overlay".to_owned(),
            lower_dirs: image
                .layers
                .iter()
                .rev()
                .map(|layer| store.layer_dir(&layer.chain_id))
                .collect(),
        },
        root_fs: ImageRootfs {
            kind: "layers".to_owned(),
            layers: image.layers.into_iter().map(|layer| layer.diff_id).collect(),
        },
    })
}

/// Converts an RFC 3339 time to Unix seconds. Returns 0 if it is missing or invalid.
pub(crate) fn unix_seconds(created: Option<&str>) -> i64 {
    let parsed: Option<jiff::Timestamp> = created.and_then(|text| text.parse().ok());
    parsed.map_or(0, |time| time.as_second())
}
