//! Argument and result types of `Images`.

use std::path::PathBuf;

use serde::Serialize;

use super::config::ImageConfig;
use super::digest::Digest;
use super::reference::Reference;
use crate::registry::RegistrySettings;

/// Configuration of the image store.
#[derive(Debug, Clone)]
pub struct ImagesConfig {
    /// `<state>/runtime`: metadata, blobs and snapshots, all on one file system.
    pub dir: PathBuf,
    /// Settings for reaching registries.
    pub registries: RegistrySettings,
}

/// Options for `import`.
#[derive(Debug, Clone, Default)]
pub struct ImportSpec {
    /// Name of the new image, if any.
    pub reference: Option<Reference>,
    /// Dockerfile instructions, as for `docker import --change`.
    pub changes: Vec<String>,
    /// Comment for the image's history.
    pub message: Option<String>,
    /// `arch[/variant]`, if the image is not for this node's architecture.
    pub architecture: Option<String>,
}

/// The result of resolving a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedImage {
    /// Digest of a manifest, or of an index from which each node picks its platform.
    pub digest: Digest,
    /// Whether the image is on this node. Otherwise the digest came from its registry.
    pub local: bool,
}

/// Totals of a node's images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredImages {
    /// Number of images.
    pub images: usize,
    /// Unpacked size of all layers, counting shared layers once.
    pub bytes: u64,
}

/// One row of `image ls`. The keys match Docker's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageSummary {
    /// Digest of the configuration: Docker's image id.
    pub id: Digest,
    /// Digest of the manifest, to which tasks are pinned.
    pub digest: Digest,
    /// Familiar names, for example `busybox:latest`; empty for a dangling image.
    pub repo_tags: Vec<String>,
    /// `name@digest` for each manifest or index digest known to a registry.
    pub repo_digests: Vec<String>,
    /// Creation time in Unix seconds, or 0 if unknown.
    pub created: i64,
    /// Bytes of all layers, unpacked.
    pub size: u64,
    /// Number of containers on this node that use the image.
    pub containers: usize,
    /// The image's labels.
    pub labels: std::collections::BTreeMap<String, String>,
    /// When the image was last loaded, pulled, tagged or used by a container.
    #[serde(skip)]
    pub last_use: std::time::SystemTime,
    /// Whether this is an intermediate image of the build cache. User-facing listings omit these.
    #[serde(skip)]
    pub is_step: bool,
}

/// The result of `image inspect`. The keys match Docker's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageDetails {
    pub id: Digest,
    /// Digest of the manifest, to which tasks are pinned.
    pub digest: Digest,
    pub repo_tags: Vec<String>,
    pub repo_digests: Vec<String>,
    pub comment: String,
    /// Creation time as stored in the image (RFC 3339), or empty.
    pub created: String,
    pub author: String,
    pub config: ImageConfig,
    pub architecture: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
    pub os: String,
    /// Bytes of all layers, unpacked.
    pub size: u64,
    /// Unpacked size of each layer, bottom first.
    #[serde(skip)]
    pub layer_sizes: Vec<u64>,
    pub graph_driver: ImageGraphDriver,
    #[serde(rename = "RootFS")]
    pub root_fs: ImageRootfs,
}

/// The storage driver and the layers' locations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageGraphDriver {
    pub name: String,
    /// Directories of the layers, topmost first.
    pub lower_dirs: Vec<PathBuf>,
}

/// The diff IDs of the layers, bottom first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageRootfs {
    #[serde(rename = "Type")]
    pub kind: String,
    pub layers: Vec<Digest>,
}

/// One effect of a removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum RemovalEvent {
    /// A name was removed.
    Untagged(String),
    /// The image was deleted, with its unshared layers.
    Deleted(Digest),
}
