//! Finds the images in an archive, from OCI's `index.json` or from the `manifest.json` of `docker save`.
//!
//! Recent Docker versions write both. `index.json` then takes precedence because it has the original
//! manifests. Tags come from both files, and images listed only in `manifest.json` are added.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::spool::Spool;
use super::{ArchivedImage, LoadError};
use crate::content::StagedBlob;
use crate::image::manifest::{
    Compression, Descriptor, Document, DocumentError, Index, MAX_LAYERS, build_manifest, parse_document,
};
use crate::image::{Digest, Reference, go_json, platform};

/// Maximum number of images in one archive.
const MAX_IMAGES: usize = 1000;

/// Maximum nesting depth of indexes.
const MAX_DEPTH: usize = 3;

/// An entry of `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

/// Returns the images in the archive. Fails if there are none.
pub(super) fn find_images(spool: &Spool) -> Result<Vec<ArchivedImage>, LoadError> {
    let saved = match spool.file("manifest.json") {
        Some(blob) => parse::<Vec<SavedImage>>(&spool.bytes(blob)?, "manifest.json")?,
        None => Vec::new(),
    };
    let index = match spool.file("index.json") {
        Some(blob) => Some(parse::<Index>(&spool.bytes(blob)?, "index.json")?),
        None => None,
    };
    let images = match index {
        Some(index) if !index.manifests.is_empty() => {
            let listed = from_layout(spool, &index, &saved)?;
            with_unlisted(spool, listed, &saved)?
        }
        _ => with_unlisted(spool, Vec::new(), &saved)?,
    };
    match images.len() {
        0 => Err(LoadError::NoImage),
        1..=MAX_IMAGES => Ok(images),
        count => Err(unusable(
            "the archive",
            format!("it holds {count} images, more than {MAX_IMAGES}"),
        )),
    }
}

fn from_layout(spool: &Spool, index: &Index, saved: &[SavedImage]) -> Result<Vec<ArchivedImage>, LoadError> {
    let mut images: Vec<ArchivedImage> = Vec::new();
    // Unnamed entries that all have a platform are variants of one image. Otherwise each entry is a separate
    // image.
    let variants = index.manifests.len() > 1
        && index
            .manifests
            .iter()
            .all(|entry| entry.platform.is_some() && annotated_name(entry).is_none());
    let chosen: Vec<&Descriptor> = if variants {
        vec![choose_present(spool, index)?]
    } else {
        index
            .manifests
            .iter()
            .filter(|entry| !is_attestation(entry))
            .collect()
    };
    if chosen.len() > MAX_IMAGES {
        return Err(unusable(
            "index.json",
            format!("it lists {} images", chosen.len()),
        ));
    }
    let mut not_an_image = None;
    for entry in chosen {
        let mut image = match resolve(spool, entry, "index.json", 0) {
            Ok(image) => image,
            // Skip artifacts such as signatures and SBOMs.
            Err(LoadError::Document(error @ DocumentError::MediaType { .. })) => {
                not_an_image.get_or_insert(error);
                continue;
            }
            Err(error) => return Err(error),
        };
        let name = annotated_name(entry).map(str::parse::<Reference>).transpose()?;
        image.names.extend(name);
        for tag in saved_tags(spool, &image, saved)? {
            if !image.names.contains(&tag) {
                image.names.push(tag);
            }
        }
        // An image with several names has one entry per name.
        match images
            .iter_mut()
            .find(|existing| existing.manifest == image.manifest)
        {
            Some(existing) => existing.names.extend(image.names),
            None => images.push(image),
        }
    }
    for image in &mut images {
        image.names.sort();
        image.names.dedup();
    }
    match not_an_image {
        Some(error) if images.is_empty() && saved.is_empty() => Err(error.into()),
        _ => Ok(images),
    }
}

/// Adds the images of `manifest.json` that `index.json` does not list. Docker omits images saved by digest
/// from `index.json`.
fn with_unlisted(
    spool: &Spool,
    mut images: Vec<ArchivedImage>,
    saved: &[SavedImage],
) -> Result<Vec<ArchivedImage>, LoadError> {
    let mut known_configs = Vec::new();
    for image in &images {
        known_configs.extend(config_digest(&image.manifest));
    }
    let mut manifests = None;
    for entry in saved {
        let config = spool.file(&entry.config).map(|blob| &blob.digest);
        if config.is_some_and(|config| known_configs.contains(config)) {
            continue;
        }
        let mut image = from_saved(spool, entry)?;
        // Prefer the original manifest, so that the image keeps its digest.
        let manifests = match &mut manifests {
            Some(manifests) => manifests,
            none => none.insert(manifests_by_config(spool)?),
        };
        if let Some(manifest) = config.and_then(|config| manifests.remove(config)) {
            image.manifest = manifest;
        }
        known_configs.extend(config.cloned());
        images.push(image);
    }
    Ok(images)
}

/// Returns the config digest of a manifest.
fn config_digest(manifest: &[u8]) -> Option<Digest> {
    match parse_document(manifest, "a manifest") {
        Ok(Document::Manifest(manifest)) => Some(manifest.config.digest),
        Ok(Document::Index(_)) | Err(_) => None,
    }
}

/// Returns all image manifests among the archive's blobs, keyed by config digest.
fn manifests_by_config(spool: &Spool) -> Result<BTreeMap<Digest, Vec<u8>>, LoadError> {
    let mut manifests = BTreeMap::new();
    for blob in spool.documents()? {
        let bytes = spool.bytes(blob)?;
        if let Some(config) = config_digest(&bytes) {
            manifests.insert(config, bytes);
        }
    }
    Ok(manifests)
}

/// Resolves a descriptor to the manifest for this node's platform.
fn resolve(
    spool: &Spool,
    entry: &Descriptor,
    referrer: &str,
    depth: usize,
) -> Result<ArchivedImage, LoadError> {
    let blob = spool.blob(entry, referrer)?;
    let bytes = spool.bytes(blob)?;
    let label = format!("{}", entry.digest);
    match parse_document(&bytes, &label)? {
        Document::Manifest(_) => Ok(ArchivedImage {
            manifest: bytes,
            index: None,
            names: Vec::new(),
        }),
        Document::Index(_) if depth >= MAX_DEPTH => {
            Err(unusable(&label, "indexes are nested too deeply".to_owned()))
        }
        Document::Index(index) => {
            let chosen = choose_present(spool, &index)?;
            let mut image = resolve(spool, chosen, &label, depth + 1)?;
            image.index = Some(bytes);
            Ok(image)
        }
    }
}

/// Selects the variant for this node's platform. If the archive lacks it, selects the first one present, as
/// Docker does. The scheduler then places the image on nodes that can run it.
fn choose_present<'a>(spool: &Spool, index: &'a Index) -> Result<&'a Descriptor, DocumentError> {
    let chosen = platform::choose(&index.manifests, &platform::host());
    let is_present = |entry: &&Descriptor| spool.blob_by_digest(&entry.digest, "the index").is_ok();
    if chosen.as_ref().is_ok_and(is_present) {
        return chosen;
    }
    let mut others = index.manifests.iter().filter(|entry| !is_attestation(entry));
    others.find(is_present).map_or(chosen, Ok)
}

/// Returns the image's full name from the annotations that containerd, BuildKit and skopeo write.
fn annotated_name(entry: &Descriptor) -> Option<&str> {
    let full = entry.annotations.get("io.containerd.image.name");
    let short = entry.annotations.get("org.opencontainers.image.ref.name");
    // OCI defines `ref.name` as just a tag, but skopeo and podman store full references in it. Use it only if
    // it looks like one.
    full.or(short.filter(|name| name.contains([':', '/'])))
        .map(String::as_str)
}

fn is_attestation(entry: &Descriptor) -> bool {
    entry
        .platform
        .as_ref()
        .is_some_and(|platform| platform.os == "unknown")
}

/// Returns the tags that `manifest.json` lists for the image with the same config.
fn saved_tags(
    spool: &Spool,
    image: &ArchivedImage,
    saved: &[SavedImage],
) -> Result<Vec<Reference>, LoadError> {
    let Document::Manifest(manifest) = parse_document(&image.manifest, "the image's manifest")? else {
        return Ok(Vec::new());
    };
    let same = |entry: &&SavedImage| {
        spool
            .file(&entry.config)
            .is_some_and(|blob| blob.digest == manifest.config.digest)
    };
    let tags = saved
        .iter()
        .filter(same)
        .flat_map(|entry| entry.repo_tags.iter().flatten());
    Ok(tags.map(|tag| tag.parse()).collect::<Result<_, _>>()?)
}

/// Builds a manifest for an image in the legacy `docker save` format, which has none.
fn from_saved(spool: &Spool, image: &SavedImage) -> Result<ArchivedImage, LoadError> {
    let missing = |name: &str| LoadError::Missing {
        name: name.to_owned(),
        referrer: "manifest.json".to_owned(),
    };
    let config = spool.file(&image.config).ok_or_else(|| missing(&image.config))?;
    check_name(&image.config, config)?;
    let names = image.layers.as_deref().unwrap_or_default();
    if names.len() > MAX_LAYERS {
        return Err(unusable(
            "manifest.json",
            format!("it names {} layers", names.len()),
        ));
    }
    let mut layers = Vec::new();
    for name in names {
        let blob = spool.file(name).ok_or_else(|| missing(name))?;
        layers.push((
            blob.digest.clone(),
            blob.size,
            Compression::detect_file(&blob.path)?,
        ));
    }
    let manifest = build_manifest((config.digest.clone(), config.size), &layers).map_err(|source| {
        DocumentError::Json {
            document: "the generated image manifest".to_owned(),
            source,
        }
    })?;
    let tags = image
        .repo_tags
        .iter()
        .flatten()
        .map(|tag| tag.parse())
        .collect::<Result<_, _>>()?;
    Ok(ArchivedImage {
        manifest,
        index: None,
        names: tags,
    })
}

/// If a config file is named after a digest, as `docker save` names it, checks that its content has that
/// digest.
fn check_name(name: &str, blob: &StagedBlob) -> Result<(), LoadError> {
    let stem = name.rsplit('/').next().unwrap_or(name).trim_end_matches(".json");
    let is_digest = stem.len() == 64 && stem.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_digest && stem != blob.digest.hex() {
        return Err(LoadError::Mismatch {
            name: name.to_owned(),
            expected: format!("sha256:{stem}"),
            found: blob.digest.to_string(),
        });
    }
    Ok(())
}

fn parse<T: DeserializeOwned>(bytes: &[u8], label: &str) -> Result<T, DocumentError> {
    go_json::from_slice(bytes).map_err(|source| DocumentError::Json {
        document: label.to_owned(),
        source,
    })
}

fn unusable(label: &str, problem: String) -> LoadError {
    DocumentError::Invalid {
        document: label.to_owned(),
        problem,
    }
    .into()
}
