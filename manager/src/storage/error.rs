//! Storage errors. Each names the affected file.
//!
//! A full disk is distinguished from all other failures because it is recoverable.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("the disk that holds {} is full ({free} bytes free, {needed} needed): make room on it; reads \
         continue, and writes resume automatically", path.display())]
    DiskFull { path: PathBuf, free: u64, needed: u64 },
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is damaged: {reason}; restore this manager from the others or from a backup", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("{} cannot be unsealed: it belongs to another cluster, another member or another key", path.display())]
    Foreign { path: PathBuf },
    #[error("{} has format {found}, this version reads up to {ours}: upgrade this manager", path.display())]
    TooNew { path: PathBuf, found: u8, ours: u8 },
    #[error("{} is in use: another shoald runs on this state directory; stop it, or give this one its own with --state-dir", path.display())]
    InUse { path: PathBuf },
    #[error("the log in {} failed", path.display())]
    Log {
        path: PathBuf,
        #[source]
        source: Box<redb::Error>,
    },
}

impl StorageError {
    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        if is_full(&source) {
            return super::disk_space::disk_full_error(path);
        }
        Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub(super) fn log(path: &Path, source: impl Into<redb::Error>) -> Self {
        match source.into() {
            // redb reports a wrong header or a truncated file this way.
            redb::Error::Io(source)
                if matches!(
                    source.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                ) =>
            {
                Self::Damaged {
                    path: path.to_owned(),
                    reason: source.to_string(),
                }
            }
            redb::Error::Io(source) => Self::io("write", path, source),
            redb::Error::Corrupted(reason) => Self::Damaged {
                path: path.to_owned(),
                reason,
            },
            redb::Error::DatabaseAlreadyOpen => Self::InUse {
                path: path.to_owned(),
            },
            source => Self::Log {
                path: path.to_owned(),
                source: Box::new(source),
            },
        }
    }

    /// Returns whether the disk is full, in which case a later retry may succeed.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull { .. })
    }
}

/// Returns whether the error means no space or an exceeded quota.
fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
