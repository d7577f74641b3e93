//! A host device that a container may use. It is looked up on the host when the container is created.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A device, or a directory of devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the host. Symlinks are followed.
    pub host_path: PathBuf,
    /// Path in the container.
    pub path: PathBuf,
    /// Any combination of `r`, `w` and `m` (mknod). Empty means all three.
    pub permissions: String,
}
