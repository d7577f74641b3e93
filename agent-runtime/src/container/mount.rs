//! One mount of a container, as its user asked for it.
//!
//! Values only: checked where the specification is built, carried out by `shoal-spawn`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// What is mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    /// A path of the host, which must exist.
    Bind,
    /// Memory, gone with the container.
    Tmpfs,
    /// A volume of this node by its name, made on first use.
    Volume,
    /// The files of an image of this node, read-only.
    Image,
}

/// One mount of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// What is mounted.
    pub kind: MountKind,
    /// The host path, the volume's name, or the image's digest (`sha256:…`); empty for a tmpfs.
    pub source: String,
    /// Where in the container; absolute.
    pub target: PathBuf,
    /// Whether the container may not write.
    pub read_only: bool,
    /// Further options, as mount(8) takes them: `size=64m`, `mode=1777`, `nosuid`; for a bind mount its propagation
    /// (`rslave`, `rshared`) and `bind-recursive=disabled` or `=writable`,
    /// for a volume `nocopy` and `volume-subpath=FOLDER`, for an image `image-subpath=PATH`.
    pub options: Vec<String>,
}
