//! A container mount, as requested by the user.
//!
//! Plain data, validated when the OCI spec is built and mounted by `shoal-spawn`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The type of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    /// A host path, which must exist.
    Bind,
    /// An in-memory file system that is discarded with the container.
    Tmpfs,
    /// A named volume on this node, created on first use.
    Volume,
    /// The files of an image on this node, read-only.
    Image,
}

/// One mount of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The mount type.
    pub kind: MountKind,
    /// The host path, the volume's name, or the image's digest (`sha256:…`); empty for a tmpfs.
    pub source: String,
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Additional options in mount(8) syntax, such as `size=64m`, `mode=1777` or `nosuid`. Bind mounts also
    /// accept a propagation (`rslave`, `rshared`) and `bind-recursive=disabled` or `=writable`. Volumes
    /// accept `nocopy` and `volume-subpath=DIR`, and images `image-subpath=PATH`.
    pub options: Vec<String>,
}
