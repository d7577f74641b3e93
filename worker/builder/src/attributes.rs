//! Copies a file's owner, mode, extended attributes and time, with the overrides of `--chown` and `--chmod`.
//!
//! Files are addressed by directory and name, so that symlinks and devices need not be opened. No other process
//! changes either tree during a copy.

use crate::tree::Owner;
use rustix::{
    buffer::spare_capacity,
    fd::{AsRawFd, OwnedFd},
    fs::{AtFlags, FileType, Gid, Mode, Stat, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use shoal_dockerfile::{FileEntry, ModeChange};
use std::{ffi::OsStr, path::PathBuf};

/// The kernel's limit on the size of an attribute value and of a list of names.
const MAX_ATTRIBUTE_BYTES: usize = 65536;

/// A directory and the name of one of its entries, which is `.` for the directory itself.
pub(crate) type Entry<'a> = (&'a OwnedFd, &'a OsStr);

/// Extended attributes as (name, value).
type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// The `--chown` and `--chmod` of a step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Overrides<'a> {
    pub(crate) owner: Owner,
    pub(crate) mode: Option<&'a ModeChange>,
}

impl Overrides<'_> {
    /// Gives `to` the metadata of `from`, whose status is `stat`. The owner comes first, because changing it
    /// clears set-ID bits and capabilities.
    pub(crate) fn copy_metadata(&self, from: Entry<'_>, stat: &Stat, to: Entry<'_>) -> Result<(), Errno> {
        let kind = FileType::from_raw_mode(stat.st_mode);
        let own = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        let (uid, gid) = self.owner.unwrap_or(own);
        rustix::fs::chownat(to.0, to.1, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        if kind != FileType::Symlink {
            let mode = self.mode(stat.st_mode, kind == FileType::Directory);
            rustix::fs::chmodat(to.0, to.1, mode, AtFlags::empty())?;
            for (name, value) in read_attributes(from)? {
                rustix::fs::lsetxattr(path_of(to), name.as_slice(), &value, XattrFlags::empty())?;
            }
        }
        copy_time(stat, to)
    }

    /// Returns the permission bits for a copy of a file with `mode`.
    pub(crate) fn mode(&self, mode: u32, is_directory: bool) -> Mode {
        Mode::from_raw_mode(
            self.mode
                .map_or(mode & 0o7777, |change| change.apply(mode, is_directory)),
        )
    }
}

/// Gives `to` the modification time in `stat`, in whole seconds like a layer.
pub(crate) fn copy_time(stat: &Stat, to: Entry<'_>) -> Result<(), Errno> {
    let time = Timespec {
        tv_sec: stat.st_mtime,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::utimensat(to.0, to.1, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// Returns the extended attributes that builds keep, sorted by name.
pub(crate) fn read_attributes(entry: Entry<'_>) -> Result<Attributes, Errno> {
    let path = path_of(entry);
    let mut names = Vec::with_capacity(MAX_ATTRIBUTE_BYTES);
    match rustix::fs::llistxattr(&path, spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::OPNOTSUPP) => {}
        Err(errno) => return Err(errno),
    }
    let mut attributes = Vec::new();
    for name in names
        .split(|byte| *byte == 0)
        .filter(|name| FileEntry::keeps_attribute(name))
    {
        let mut value = Vec::with_capacity(MAX_ATTRIBUTE_BYTES);
        rustix::fs::lgetxattr(&path, name, spare_capacity(&mut value))?;
        value.shrink_to_fit();
        attributes.push((name.to_vec(), value));
    }
    attributes.sort();
    Ok(attributes)
}

fn path_of((directory, name): Entry<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name)
}
