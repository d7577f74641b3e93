//! Lists the files and symlinks of a directory that containers can write to, and computes their digest.
//!
//! The digest is the SHA-256 of the sorted hashes of all entries. An entry's hash covers its path, a zero byte, and `f`
//! with its contents or `l` with its target. Directories, owners and modes hold no data and are left out. The client
//! computes the same digest for a project's folder.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags};
use sha2::{Digest as _, Sha256};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::tree::{list_names, open_directory, open_subdir};

/// Twice the limits of a deploy's upload. A larger directory cannot be an unchanged seed, and is not read to its end.
const MAX_BYTES: u64 = 1 << 30;
const MAX_ENTRIES: usize = 200_000;

/// Directories in which tools store results that they can derive from the code again.
const CACHES: [&str; 5] = [
    "__pycache__",
    ".mypy_cache",
    ".pytest_cache",
    ".ruff_cache",
    ".sass-cache",
];

/// The hash of each file and symlink, by relative path.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Files(pub(super) BTreeMap<PathBuf, [u8; 32]>);

impl Files {
    /// Reads a directory without following symlinks, and skips the empty files at `mount_points`. Returns `None` if it
    /// exceeds the limits or changes meanwhile.
    pub(super) fn scan(dir: &Path, mount_points: &BTreeSet<PathBuf>) -> Result<Option<Self>, DiskError> {
        match Self::read(dir, mount_points) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && dir.exists() => Ok(None),
            other => other.on("read", dir),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn without_caches(&self) -> Self {
        let mut files = self.0.clone();
        files.retain(|path, _| !path.iter().any(|part| CACHES.iter().any(|cache| part == *cache)));
        Self(files)
    }

    pub(super) fn digest(&self) -> String {
        let sorted: BTreeSet<_> = self.0.values().collect();
        let hash = sorted.into_iter().fold(Sha256::new(), Sha256::chain_update);
        format!("{:x}", hash.finalize())
    }

    fn read(dir: &Path, mount_points: &BTreeSet<PathBuf>) -> io::Result<Option<Self>> {
        let root = open_directory(CWD, dir)?;
        let mut files = Self::default();
        let mut pending = vec![PathBuf::new()];
        let mut bytes = 0_u64;
        let mut entries = 0;
        while let Some(parent) = pending.pop() {
            let Some(dir) = open_subdir(&root, &parent).map_err(io::Error::other)? else {
                return Ok(None);
            };
            for name in list_names(&dir)? {
                let path = parent.join(OsStr::from_bytes(name.to_bytes()));
                let stat = rustix::fs::statat(&dir, &name, AtFlags::SYMLINK_NOFOLLOW)?;
                let size = u64::try_from(stat.st_size).unwrap_or(u64::MAX);
                (bytes, entries) = (bytes.saturating_add(size), entries + 1);
                if bytes > MAX_BYTES || entries > MAX_ENTRIES {
                    return Ok(None);
                }
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => pending.push(path),
                    FileType::RegularFile if size == 0 && mount_points.contains(&path) => {}
                    kind @ (FileType::RegularFile | FileType::Symlink) => {
                        let hash = hash_entry((&dir, &name), &path, (kind, size))?;
                        files.0.insert(path, hash);
                    }
                    _ => {}
                }
            }
        }
        Ok(Some(files))
    }
}

fn hash_entry(
    (dir, name): (&OwnedFd, &CStr),
    path: &Path,
    (kind, size): (FileType, u64),
) -> io::Result<[u8; 32]> {
    let mut hash = Sha256::new_with_prefix(path.as_os_str().as_bytes());
    if kind == FileType::Symlink {
        hash.update(b"\0l");
        hash.update(rustix::fs::readlinkat(dir, name, Vec::new())?.as_bytes());
    } else {
        hash.update(b"\0f");
        io::copy(
            &mut open_file(dir, name, OFlags::RDONLY)?.take(size.saturating_add(1)),
            &mut hash,
        )?;
    }
    Ok(hash.finalize().into())
}

/// Opens a regular file. A container may have replaced it with a symlink or a pipe since it was listed.
pub(super) fn open_file(dir: &OwnedFd, name: &CStr, access: OFlags) -> io::Result<File> {
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(dir, name, flags, Mode::empty())?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::ErrorKind::NotFound.into())
    }
}
