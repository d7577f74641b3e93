//! File errors of the image store. They name the file and, if the disk is full, the device.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file operation failed.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The file system is out of space or inodes, or a quota is exceeded.
    #[error("cannot {action} {path}: {disk} is full; free space there and try again", path = path.display())]
    Full {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        /// A description of the device, its mount point and its free space.
        disk: String,
        /// The underlying error, by which callers recognise a full disk.
        #[source]
        source: io::Error,
    },
    /// Any other I/O error.
    #[error("cannot {action} {path}", path = path.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl DiskError {
    /// Describes the failure of `action`, a verb, on `path`.
    pub fn new(action: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        let source = source.into();
        let path = path.to_owned();
        if is_full(&source) {
            Self::Full {
                action,
                disk: describe_disk(&path),
                path,
                source,
            }
        } else {
            Self::Io { action, path, source }
        }
    }
}

/// Adds the operation and the path to an I/O error.
pub trait DiskResult<T> {
    fn on(self, action: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T, E: Into<io::Error>> DiskResult<T> for Result<T, E> {
    fn on(self, action: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|source| DiskError::new(action, path, source))
    }
}

/// Returns whether `error` means a full file system or an exceeded quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Returns the bytes available on the file system of `path`.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, DiskError> {
    let stat = rustix::fs::statvfs(path).on("read the free space of", path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Describes the file system of `path`: its device, type, mount point and free space.
pub(crate) fn describe_disk(path: &Path) -> String {
    // `path` may not exist, so use its nearest existing ancestor.
    let existing = path
        .ancestors()
        .find_map(|ancestor| Some((ancestor, std::fs::metadata(ancestor).ok()?)));
    let Some((ancestor, metadata)) = existing else {
        return format!("the file system of {}", path.display());
    };
    let device = metadata.dev();
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let free = rustix::fs::statvfs(ancestor)
        .map(|stat| {
            let bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
            format!(", {} KiB and {} files free", bytes / 1024, stat.f_favail)
        })
        .unwrap_or_default();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let described = mounts
        .lines()
        .rev()
        .find_map(|line| parse_mount_line(line, &number));
    match described {
        Some((source, kind, target)) => format!("the disk {source} ({kind}, mounted at {target}{free})"),
        None => format!("the file system of {}{free}", ancestor.display()),
    }
}

/// Returns the source, type and mount point of a mountinfo line if it describes device `number`.
fn parse_mount_line<'a>(line: &'a str, number: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (left, right) = line.split_once(" - ")?;
    let mut left = left.split(' ').skip(2);
    if left.next()? != number {
        return None;
    }
    let target = left.nth(1)?;
    let mut right = right.split(' ');
    let kind = right.next()?;
    Some((right.next()?, kind, target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_error_names_device() {
        let error = DiskError::new(
            "write",
            Path::new("/proc/nowhere/file"),
            io::Error::from_raw_os_error(28),
        );
        let text = error.to_string();
        assert!(text.contains("/proc/nowhere/file"), "{text}");
        assert!(text.contains("mounted at /proc"), "{text}");
        assert!(text.contains("is full"), "{text}");
        let other = DiskError::new("write", Path::new("/x"), io::Error::from_raw_os_error(5));
        assert!(matches!(other, DiskError::Io { .. }));
    }
}
