//! Moves the files of a new seed into a volume whose files are those of an earlier seed.
//!
//! Only the earlier seed's files are removed, and only the directories that this empties: an empty directory may be a
//! running container's mount point. Unchanged files are not touched.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, OFlags, Stat};
use rustix::io::Errno;
use shoal_images::content::tree::{list_names, open_directory, open_subdir};

use super::files::{Files, open_file};
use crate::volumes::copy::copy_metadata;

/// Turns `data`, which has the files `old`, into a copy of `staging`. The files at `pinned` are overwritten in place.
pub(super) fn replace(
    (staging, new): (&Path, &Files),
    (data, old): (&Path, &Files),
    pinned: &[PathBuf],
) -> io::Result<()> {
    let from = open_directory(CWD, staging)?;
    let to = open_directory(CWD, data)?;
    for path in old.0.keys().filter(|path| !new.0.contains_key(*path)) {
        unlink(&to, path, AtFlags::empty())?;
        for dir in path.ancestors().skip(1) {
            if subdir(&from, dir)?.is_some() || unlink(&to, dir, AtFlags::REMOVEDIR).is_err() {
                break;
            }
        }
    }
    Merger { old, new, pinned }.merge(&from, &to, Path::new(""))
}

fn subdir(root: &OwnedFd, path: &Path) -> io::Result<Option<OwnedFd>> {
    open_subdir(root, path).map_err(io::Error::other)
}

fn unlink(root: &OwnedFd, path: &Path, flags: AtFlags) -> io::Result<()> {
    let parent = subdir(root, path.parent().unwrap_or(path))?;
    match parent.zip(path.file_name()) {
        Some((parent, name)) => Ok(rustix::fs::unlinkat(&parent, name, flags)?),
        None => Ok(()),
    }
}

struct Merger<'a> {
    old: &'a Files,
    new: &'a Files,
    pinned: &'a [PathBuf],
}

impl Merger<'_> {
    /// Recurses as deep as the staged copy, whose depth is limited.
    fn merge(&self, from: &OwnedFd, to: &OwnedFd, dir: &Path) -> io::Result<()> {
        let metadata = rustix::fs::fstat(from)?;
        for name in list_names(from)? {
            let path = dir.join(OsStr::from_bytes(name.to_bytes()));
            let source = rustix::fs::statat(from, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            match rustix::fs::statat(to, &name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => rustix::fs::renameat(from, &name, to, &name)?,
                target => self.merge_entry((from, to), (&name, &path), (&source, &target?))?,
            }
        }
        copy_metadata(from, to, &metadata)
    }

    fn merge_entry(
        &self,
        (from, to): (&OwnedFd, &OwnedFd),
        (name, path): (&CStr, &Path),
        (source, target): (&Stat, &Stat),
    ) -> io::Result<()> {
        let kind = |stat: &Stat| FileType::from_raw_mode(stat.st_mode);
        let permissions = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid);
        match (kind(source), kind(target)) {
            (FileType::Directory, FileType::Directory) => {
                return self.merge(&open_directory(from, name)?, &open_directory(to, name)?, path);
            }
            (FileType::Directory, _) => rustix::fs::unlinkat(to, name, AtFlags::empty())?,
            (_, FileType::Directory) => rustix::fs::unlinkat(to, name, AtFlags::REMOVEDIR)?,
            _ if self.old.0.get(path) == self.new.0.get(path)
                && permissions(source) == permissions(target) =>
            {
                return Ok(());
            }
            (FileType::RegularFile, FileType::RegularFile) if self.pinned.iter().any(|it| it == path) => {
                let mut new = open_file(from, name, OFlags::RDONLY)?;
                let mut file = open_file(to, name, OFlags::WRONLY)?;
                let length = io::copy(&mut new, &mut file)?;
                file.set_len(length)?;
                return copy_metadata(&new, &file, source);
            }
            _ => {}
        }
        Ok(rustix::fs::renameat(from, name, to, name)?)
    }
}
