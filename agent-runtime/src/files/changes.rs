//! Lists a container's changes to its image's files, like `docker diff`.
//!
//! Overlayfs records changes in the upper directory, with deletions as whiteouts (character devices 0:0).
//! This module compares that directory with the image's merged files. Mount points created for the container
//! do not count as changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, OFlags, Stat, lgetxattr, statat};
use rustix::io::Errno;
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::tree::{list_names, open_subdir};
use shoal_images::unpack::open_in_root;

use super::FilesError;

/// The kind of change to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// Its contents or metadata changed.
    Modified,
    /// It was created.
    Added,
    /// It was deleted.
    Deleted,
}

/// A file that a container changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The path in the container.
    pub path: PathBuf,
}

/// Compares a container's upper directory with its image and returns the changes, sorted by path. `mounted`
/// lists the mount points, without a leading slash.
pub(crate) fn list_changes(
    upper: &OwnedFd,
    image: &OwnedFd,
    mounted: &BTreeSet<PathBuf>,
) -> Result<Vec<Change>, FilesError> {
    let mut differ = Differ {
        upper,
        image,
        mounted,
        changes: BTreeMap::new(),
    };
    differ.walk()?;
    let changes = differ.changes.into_iter().map(|(path, kind)| Change {
        kind,
        path: Path::new("/").join(path),
    });
    Ok(changes.collect())
}

struct Differ<'a> {
    upper: &'a OwnedFd,
    image: &'a OwnedFd,
    mounted: &'a BTreeSet<PathBuf>,
    changes: BTreeMap<PathBuf, ChangeKind>,
}

impl Differ<'_> {
    fn walk(&mut self) -> Result<(), FilesError> {
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            let Some(directory) = open_subdir(self.upper, &path)? else {
                continue;
            };
            for name in list_names(&directory).on("list", &path)? {
                let path = path.join(OsStr::from_bytes(name.to_bytes()));
                if self.mounted.contains(&path) {
                    continue;
                }
                let stat = match statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => continue,
                    stat => stat.on("read", &path)?,
                };
                if self.compare_entry(&path, &stat)? {
                    pending.push(path);
                }
            }
            self.record_opaque_deletions(&directory, &path)?;
        }
        Ok(())
    }

    /// Records the change to one file and returns whether the file is a directory.
    fn compare_entry(&mut self, path: &Path, stat: &Stat) -> Result<bool, FilesError> {
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::CharacterDevice && stat.st_rdev == 0 {
            self.record(path, ChangeKind::Deleted);
            return Ok(false);
        }
        let is_directory = kind == FileType::Directory;
        match self.image_stat(path)? {
            None => self.record(path, ChangeKind::Added),
            // Not a change: overlayfs copies a directory to the upper layer whenever something inside it
            // changes.
            Some(before) if is_directory && self.is_same(path, stat, &before) => {}
            Some(_) => self.record(path, ChangeKind::Modified),
        }
        Ok(is_directory)
    }

    /// Records a change. An addition or deletion also marks the parent directory as modified.
    fn record(&mut self, path: &Path, kind: ChangeKind) {
        self.changes.insert(path.to_owned(), kind);
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent
            && kind != ChangeKind::Modified
        {
            let parent = self.changes.entry(parent.to_owned());
            parent.or_insert(ChangeKind::Modified);
        }
    }

    fn image_stat(&self, path: &Path) -> Result<Option<Stat>, FilesError> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(None);
        };
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let stat = open_in_root(self.image, parent, flags)
            .and_then(|parent| statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW));
        match stat {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            Err(errno) => Err(DiskError::new("read", path, errno).into()),
        }
    }

    fn is_same(&self, path: &Path, now: &Stat, before: &Stat) -> bool {
        let attributes = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid);
        // Ignore the mtime of a directory that contains a mount point: creating the mount point changed it.
        let has_mount = self.mounted.iter().any(|mount| mount.parent() == Some(path));
        let is_untouched =
            has_mount || (now.st_mtime, now.st_mtime_nsec) == (before.st_mtime, before.st_mtime_nsec);
        attributes(now) == attributes(before) && is_untouched
    }

    /// Records the deletions hidden by an opaque directory, which is one that was removed and recreated.
    fn record_opaque_deletions(&mut self, directory: &OwnedFd, path: &Path) -> Result<(), FilesError> {
        let proc_path = format!("/proc/self/fd/{}/.", directory.as_fd().as_raw_fd());
        let mut value = [0; 1];
        let is_opaque = lgetxattr(
            proc_path,
            shoal_images::rootless::overlay_xattrs().opaque,
            &mut value[..],
        )
        .is_ok_and(|_| value == *b"y");
        if !is_opaque {
            return Ok(());
        }
        let Some(before) = open_subdir(self.image, path)? else {
            return Ok(());
        };
        for name in list_names(&before).on("list", path)? {
            if statat(directory, &name, AtFlags::SYMLINK_NOFOLLOW).is_err() {
                let path = path.join(OsStr::from_bytes(name.to_bytes()));
                self.record(&path, ChangeKind::Deleted);
            }
        }
        Ok(())
    }
}
