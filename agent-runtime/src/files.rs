//! Reads and writes a container's files from the host.
//!
//! The kernel resolves every path inside the container's root, and no symlink is followed after that. A
//! container that changes its files concurrently therefore cannot redirect an access to the host. The runtime
//! supplies the container's root.

pub(crate) mod changes;
pub(crate) mod mapped_root;
pub(crate) mod mounts;
pub(crate) mod pack;
pub(crate) mod path;
pub(crate) mod sqlite;

use std::path::PathBuf;
use std::time::SystemTime;

use shoal_images::content::disk::DiskError;
use shoal_images::snapshot::SnapshotError;
use shoal_images::unpack::UnpackError;

use crate::container::id::ContainerId;
use crate::volumes::VolumeError;

pub use changes::{Change, ChangeKind};

/// Error from reading or writing a container's files.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The container or its files do not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container was removed during the read.
    #[error("container {0} was removed before all of its files were read")]
    Removed(ContainerId),
    /// The path does not exist.
    #[error("there is no {} in the container", path.display())]
    Missing {
        /// The path in the container.
        path: PathBuf,
    },
    /// A directory was expected.
    #[error("{} is not a directory", path.display())]
    NotDirectory {
        /// The path in the container.
        path: PathBuf,
    },
    /// The path is on a virtual file system such as /proc, whose contents are generated on read.
    #[error("{} is on a virtual file system and cannot be copied: `exec` a program that reads it", path.display())]
    VirtualFs {
        /// The path in the container.
        path: PathBuf,
    },
    /// The path contains a NUL byte.
    #[error("a path cannot contain a NUL byte")]
    NulInPath,
    /// The archive ended prematurely.
    #[error("the archive is truncated")]
    Truncated,
    /// The archive is corrupt or contains a forbidden entry.
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    /// A file operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The container's layer is unavailable.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A volume of the stopped container is unavailable.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// Metadata of a path in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathStat {
    /// The last path component. `/` for the root, and `.` if the path names a directory's contents.
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    /// File type and permissions, as in stat(2).
    pub mode: u32,
    /// Modification time.
    pub modified: SystemTime,
    /// For a symlink, its fully resolved target as a path in the container.
    pub link_target: Option<String>,
}
