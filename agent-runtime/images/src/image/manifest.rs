//! Parses manifests and indexes with size limits, and generates manifests for archives that have none.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::config::ConfigBlob;
use super::digest::Digest;
use super::{go_json, platform};
use crate::content::disk::{DiskError, DiskResult};

/// Maximum size of a manifest, index or configuration. Registries limit manifests to less; configurations can
/// be large because of their history.
pub(crate) const MAX_DOCUMENT_BYTES: u64 = 8 << 20;

/// Maximum number of layers in an image: the overlayfs limit on lower directories.
pub(crate) const MAX_LAYERS: usize = 500;

/// Maximum number of index entries, far more than there are platforms.
const MAX_INDEX_ENTRIES: usize = 1000;

pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub(crate) const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// A managed Docker plugin's configuration. It lists its layers as an image's does, and sets no defaults.
const PLUGIN_CONFIG: &str = "application/vnd.docker.plugin.v1+json";
const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// Accepted config media types, as in Docker: the standard ones, the empty one, and wrong ones written by old
/// registries and clients.
const CONFIG_TYPES: [&str; 7] = [
    OCI_CONFIG,
    DOCKER_CONFIG,
    PLUGIN_CONFIG,
    "application/octet-stream",
    "application/json",
    "text/html",
    "",
];

/// An error from parsing a manifest, index or configuration.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// The JSON is malformed or has the wrong structure.
    #[error("{document} is not valid")]
    Json {
        document: String,
        #[source]
        source: serde_json::Error,
    },
    /// The manifest describes an artifact that is not an image.
    #[error("{document} has the media type {media_type:?}, which is not that of an image")]
    MediaType { document: String, media_type: String },
    /// The document is inconsistent or exceeds a limit.
    #[error("{document} is not usable: {problem}")]
    Invalid { document: String, problem: String },
    /// The image has no variant for this platform.
    #[error("the image has no variant for {wanted}; it has {found}")]
    NoPlatform { wanted: String, found: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default)]
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) platform: Option<Platform>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Platform {
    pub(crate) architecture: String,
    pub(crate) os: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) variant: Option<String>,
}

/// An image's manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Manifest {
    #[serde(default)]
    schema_version: u32,
    #[serde(default)]
    media_type: String,
    pub(crate) config: Descriptor,
    #[serde(default)]
    pub(crate) layers: Vec<Descriptor>,
}

impl Manifest {
    /// Returns the declared media type, defaulting to OCI's.
    pub(crate) fn media_type(&self) -> &str {
        match self.media_type.as_str() {
            "" => OCI_MANIFEST,
            declared => declared,
        }
    }
}

/// An image index: one manifest per platform.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Index {
    #[serde(default)]
    pub(crate) manifests: Vec<Descriptor>,
}

/// A manifest or an index.
#[derive(Debug, Clone)]
pub(crate) enum Document {
    Manifest(Manifest),
    Index(Index),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Shape {
    schema_version: Option<u32>,
    media_type: Option<String>,
    config: Option<serde::de::IgnoredAny>,
    manifests: Option<serde::de::IgnoredAny>,
}

/// Parses a manifest or an index. `document` names it in errors.
pub(crate) fn parse_document(bytes: &[u8], document: &str) -> Result<Document, DocumentError> {
    let json = |source| DocumentError::Json {
        document: document.to_owned(),
        source,
    };
    let shape: Shape = go_json::from_slice(bytes).map_err(json)?;
    let invalid = |problem: String| DocumentError::Invalid {
        document: document.to_owned(),
        problem,
    };
    if shape.schema_version == Some(1) {
        return Err(invalid(
            "it uses Docker's obsolete schema 1; push the image again".into(),
        ));
    }
    let media_type = shape.media_type.unwrap_or_default();
    let is_index = match media_type.as_str() {
        OCI_INDEX | DOCKER_INDEX => true,
        OCI_MANIFEST | DOCKER_MANIFEST => false,
        "" if shape.config.is_some() != shape.manifests.is_some() => shape.manifests.is_some(),
        _ => {
            return Err(DocumentError::MediaType {
                document: document.to_owned(),
                media_type,
            });
        }
    };
    if is_index {
        let index: Index = go_json::from_slice(bytes).map_err(json)?;
        if index.manifests.len() > MAX_INDEX_ENTRIES {
            return Err(invalid(format!("it lists {} manifests", index.manifests.len())));
        }
        return Ok(Document::Index(index));
    }
    let manifest: Manifest = go_json::from_slice(bytes).map_err(json)?;
    let config_type = manifest.config.media_type.as_str();
    if !CONFIG_TYPES.contains(&config_type) {
        return Err(DocumentError::MediaType {
            document: document.to_owned(),
            media_type: config_type.to_owned(),
        });
    }
    if manifest.layers.len() > MAX_LAYERS {
        return Err(invalid(format!(
            "it has {} layers, more than {MAX_LAYERS}",
            manifest.layers.len()
        )));
    }
    Ok(Document::Manifest(manifest))
}

/// Parses a configuration and checks that it has `layers` diff IDs.
pub(crate) fn parse_config(bytes: &[u8], document: &str, layers: usize) -> Result<ConfigBlob, DocumentError> {
    let json = |source| DocumentError::Json {
        document: document.to_owned(),
        source,
    };
    let mut config: ConfigBlob = go_json::from_slice(bytes).map_err(json)?;
    let invalid = |problem: String| DocumentError::Invalid {
        document: document.to_owned(),
        problem,
    };
    // Some tools omit the platform; assume the host's.
    let host = platform::host();
    if config.os.is_empty() {
        config.os = host.os;
    }
    if config.architecture.is_empty() {
        config.architecture = host.architecture;
    }
    if config.os != "linux" {
        return Err(invalid(format!(
            "it is for the operating system {:?}, not linux",
            config.os
        )));
    }
    if config.rootfs.diff_ids.len() != layers {
        let count = config.rootfs.diff_ids.len();
        return Err(invalid(format!(
            "it names {count} layers where the manifest has {layers}"
        )));
    }
    Ok(config)
}

/// Generates a manifest for an image that has none. The output is deterministic, so an image loaded on two
/// nodes has the same digest.
pub(crate) fn build_manifest(
    config: (Digest, u64),
    layers: &[(Digest, u64, Compression)],
) -> Result<Vec<u8>, serde_json::Error> {
    let descriptor = |media_type: String, digest: &Digest, size: u64| Descriptor {
        media_type,
        digest: digest.clone(),
        size,
        platform: None,
        annotations: BTreeMap::new(),
    };
    let layers = layers.iter().map(|(digest, size, compression)| {
        descriptor(format!("{OCI_LAYER}{}", compression.suffix()), digest, *size)
    });
    serde_json::to_vec(&Manifest {
        schema_version: 2,
        media_type: OCI_MANIFEST.to_owned(),
        config: descriptor(OCI_CONFIG.to_owned(), &config.0, config.1),
        layers: layers.collect(),
    })
}

/// How a layer's blob is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    /// Detects the compression from the magic bytes.
    fn detect(first: &[u8]) -> Self {
        match first {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            _ => Self::None,
        }
    }

    /// Detects the compression of a file.
    pub(crate) fn detect_file(path: &Path) -> Result<Self, DiskError> {
        let mut first = Vec::new();
        let file = std::fs::File::open(path).on("open", path)?;
        file.take(4).read_to_end(&mut first).on("read", path)?;
        Ok(Self::detect(&first))
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Gzip => "+gzip",
            Self::Zstd => "+zstd",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_manifest_is_deterministic() {
        let layers = [
            (Digest::of(b"l1"), 10, Compression::None),
            (Digest::of(b"l2"), 20, Compression::Gzip),
        ];
        let bytes = build_manifest((Digest::of(b"c"), 5), &layers).expect("build");
        // Changing this value changes the digest of every loaded image.
        assert_eq!(
            Digest::of(&bytes).to_string(),
            "sha256:b3c977c3f0616d93c5aa91aa1ec603016ab653cff4a07bdac090fd4034f703dc"
        );
        let Document::Manifest(manifest) = parse_document(&bytes, "it").expect("parse") else {
            unreachable!("expected a manifest, found an index");
        };
        assert_eq!(
            manifest.layers[1].media_type,
            "application/vnd.oci.image.layer.v1.tar+gzip"
        );
    }

    #[test]
    fn rejects_non_image_documents() {
        let digest = Digest::of(b"x");
        let config = format!(
            r#"{{"mediaType":"application/vnd.cncf.helm.config.v1+json","digest":"{digest}","size":1}}"#
        );
        for bad in [
            "".to_owned(),
            "{".to_owned(),
            "[]".to_owned(),
            r#"{"schemaVersion":1,"history":[]}"#.to_owned(),
            r#"{"schemaVersion":2}"#.to_owned(),
            r#"{"schemaVersion":2,"config":{},"manifests":[]}"#.to_owned(),
            r#"{"schemaVersion":2,"mediaType":"text/plain"}"#.to_owned(),
            format!(r#"{{"schemaVersion":2,"config":{config},"layers":[]}}"#),
            format!(r#"{{"schemaVersion":2,"config":{{"digest":"{digest}","size":-1}},"layers":[]}}"#),
            r#"{"schemaVersion":2,"config":{"digest":"sha256:../../x","size":1},"layers":[]}"#.to_owned(),
        ] {
            assert!(parse_document(bad.as_bytes(), "it").is_err(), "{bad}");
        }
    }
}
