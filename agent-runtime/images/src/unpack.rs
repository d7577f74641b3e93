//! Unpacks a tar archive, a layer or a root file system, into a directory in overlayfs format.
//!
//! Archives are untrusted: names, sizes and links are validated, and every step is bounded. The caller
//! supplies a private directory and removes it on error.

mod apply;
mod entry;
mod existing;
mod implied;
mod layer;
mod location;
mod pax;
mod read_ahead;
mod space;
mod sparse;
mod stream;
mod tree;
mod volume;

#[cfg(test)]
mod tests;

use std::io::Read;
use std::path::{Path, PathBuf};

use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::open_directory;

pub use entry::EntryProblem;
pub(crate) use existing::unpack_confined;
pub use existing::{UnpackTarget, unpack_over};
pub use implied::copy_attributes;
pub(crate) use implied::inherit_implied_attributes;
pub(crate) use layer::{Layer, decompressed, unpack_layer};
pub use stream::TarError;
pub(crate) use stream::TarStream;
pub use tree::open_in_root;
pub use volume::{is_volume_xattr, unpack_volume};

use apply::EntryWriter;
use entry::Item;

/// Limits for one archive.
#[derive(Debug, Clone, Copy)]
pub struct UnpackLimits {
    /// Maximum number of entries. Each uses an inode.
    pub entries: u64,
    /// Maximum decompressed size of the archive, and of any one file.
    pub bytes: u64,
}

impl Default for UnpackLimits {
    /// Four million entries is ten times the largest images in use, and 128 GiB exceeds any layer that
    /// registries accept. Free disk space is checked separately.
    fn default() -> Self {
        Self {
            entries: 4_000_000,
            bytes: 128 << 30,
        }
    }
}

/// An error from unpacking an archive.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// An entry is invalid or unsafe.
    #[error("archive entry {entry:?} is refused: {problem}")]
    Entry { entry: String, problem: EntryProblem },
    /// The archive is malformed.
    #[error(transparent)]
    Archive(#[from] TarError),
    /// A file could not be written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The entry limit was exceeded.
    #[error("the archive has more than {limit} entries")]
    TooManyEntries { limit: u64 },
    /// The size limit was exceeded, possibly by a decompression bomb.
    #[error("the archive unpacks to more than {limit} bytes")]
    TooLarge { limit: u64 },
    /// The compression format is not supported.
    #[error("the archive is compressed with {0}; gzip, zstd, xz and bzip2 are supported")]
    Compression(&'static str),
}

/// Statistics of an unpacked archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnpackSummary {
    /// Bytes of file data written.
    pub bytes: u64,
    pub entries: u64,
    /// Directories that were created as parents but have no entry of their own. The root is the empty path.
    pub implied: Vec<PathBuf>,
    /// Whether the archive had an end-of-archive marker.
    pub has_end_marker: bool,
    /// The newest modification time, in Unix seconds.
    pub newest_mtime: i64,
}

/// Normalises an entry name like a file path. The name must be UTF-8.
pub(crate) fn clean_name(raw: &[u8]) -> Result<String, EntryProblem> {
    let path = entry::normalize_path(raw)?;
    path.into_os_string()
        .into_string()
        .map_err(|_not_text| EntryProblem::BadField("name"))
}

/// Unpacks the archive `reader` into the empty directory `dest`.
pub fn unpack(reader: impl Read, dest: &Path, limits: UnpackLimits) -> Result<UnpackSummary, UnpackError> {
    let root = open_directory(rustix::fs::CWD, dest).on("open", dest)?;
    let mut writer = EntryWriter::new(root, (dest, dest), limits);
    let mut stream = TarStream::new(reader);
    let mut entries = 0;
    let mut newest_mtime = 0;
    while let Some(entry) = stream.next_entry()? {
        entries += 1;
        if entries > limits.entries {
            return Err(UnpackError::TooManyEntries {
                limit: limits.entries,
            });
        }
        let name = || String::from_utf8_lossy(&entry.path).into_owned();
        let reject = |problem| UnpackError::Entry {
            entry: name(),
            problem,
        };
        let mut item = Item::from_layer_entry(&entry).map_err(reject)?;
        item.read_sparse_map(&entry, &mut stream).map_err(reject)?;
        newest_mtime = item.meta.mtime.tv_sec.max(newest_mtime);
        writer.write(&item, &mut stream)?;
    }
    let (bytes, implied) = writer.finish()?;
    Ok(UnpackSummary {
        bytes,
        entries,
        implied,
        has_end_marker: stream.has_end_marker(),
        newest_mtime,
    })
}
