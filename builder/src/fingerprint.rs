//! Computes the cache key of context files from their path, mode, owner and content. Times are ignored.
//!
//! Every file is read once, which is the main cost of a build in which nothing has changed.

use crate::{
    copy::{expand_pattern, is_excluded},
    tree::{as_os_str, file_error, list_names, open, open_directory, open_root, stat_entry},
};
use rustix::{
    fd::OwnedFd,
    fs::{FileType, Mode, OFlags, Stat},
};
use sha2::{Digest, Sha256};
use shoal_dockerfile::{FileContent, FileEntry, IgnorePatterns, Key};
use std::{ffi::OsStr, fs::File, os::unix::ffi::OsStrExt, path::Path};

/// Maximum directory nesting. Deeper trees are not hashed; `copy` rejects them with an error.
const MAX_DEPTH: usize = 200;

/// Returns the key of the files that match `patterns` and are not excluded. Blocks.
pub(crate) fn fingerprint(
    root: &OwnedFd,
    patterns: &[String],
    exclude: &IgnorePatterns,
) -> Result<Key, String> {
    let mut entries = Vec::new();
    for pattern in patterns {
        for path in expand_pattern(root, pattern)? {
            let opened = open(root, &path, OFlags::PATH).map_err(file_error("open", &path))?;
            let stat = rustix::fs::fstat(&opened).map_err(file_error("read", &path))?;
            if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
                let directory = open_directory(root, &path).map_err(file_error("open", &path))?;
                let first = entries.len();
                collect_entries(&directory, &path, 0, &mut entries)?;
                let inside = entries.split_off(first).into_iter();
                let is_included = |file: &FileEntry| {
                    let name = Path::new(OsStr::from_bytes(&file.path));
                    !is_excluded(exclude, name.strip_prefix(&path).unwrap_or(name))
                };
                entries.extend(inside.filter(is_included));
            } else if !is_excluded(exclude, Path::new(path.file_name().unwrap_or_default())) {
                let file = open(root, &path, OFlags::RDONLY | OFlags::NONBLOCK)
                    .map_err(file_error("open", &path))?;
                let content = FileContent::File(sha256(file, &path)?);
                entries.push(entry(&path, &stat, content));
            }
        }
    }
    Ok(Key::files(&entries))
}

/// Returns the key that identifies a whole context. Blocks.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn context_key(directory: &Path) -> Result<Key, String> {
    let mut entries = Vec::new();
    collect_entries(&open_root(directory)?, Path::new(""), 0, &mut entries)?;
    Ok(Key::context(entries))
}

fn entry(path: &Path, stat: &Stat, content: FileContent) -> FileEntry {
    FileEntry {
        path: path.as_os_str().as_bytes().to_vec(),
        mode: stat.st_mode & 0o7777,
        owner: (stat.st_uid, stat.st_gid),
        content,
    }
}

fn collect_entries(
    directory: &OwnedFd,
    path: &Path,
    depth: usize,
    entries: &mut Vec<FileEntry>,
) -> Result<(), String> {
    if depth > MAX_DEPTH {
        return Ok(());
    }
    for name in list_names(directory).map_err(file_error("list", path))? {
        let path = path.join(as_os_str(&name));
        let (kind, stat) = stat_entry(directory, &name).map_err(file_error("read", &path))?;
        let open = |flags| {
            let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            rustix::fs::openat(directory, &name, flags, Mode::empty()).map_err(file_error("open", &path))
        };
        let content = match kind {
            FileType::Directory => {
                collect_entries(&open(OFlags::DIRECTORY)?, &path, depth + 1, entries)?;
                FileContent::Directory
            }
            FileType::RegularFile => FileContent::File(sha256(open(OFlags::empty())?, &path)?),
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(directory, &name, Vec::new())
                    .map_err(file_error("read", &path))?;
                FileContent::Link(target.into_bytes())
            }
            _ => continue,
        };
        entries.push(entry(&path, &stat, content));
    }
    Ok(())
}

fn sha256(file: OwnedFd, path: &Path) -> Result<[u8; 32], String> {
    let mut hasher = Sha256::new();
    let read = std::io::copy(&mut File::from(file), &mut hasher);
    read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(hasher.finalize().into())
}
