//! Turns the overlayfs upper directory of a finished build step into a layer by moving its files instead of
//! copying them.
//!
//! The files are normalised to match the result of unpacking the layer's archive on another node: no mount
//! points, no sockets, no attributes that the archive omits, and times in whole seconds. No process may still
//! be using the directory.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use rustix::io::Errno;

use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::{list_names, open_directory, remove_at};
use crate::unpack::UnpackSummary;

/// Maximum size of an xattr name list that the kernel returns.
const MAX_LIST_BYTES: usize = 65536;

/// `PATH_MAX`. A longer path could not be unpacked. Also bounds the recursion depth.
const MAX_PATH_BYTES: usize = 4096;

/// A directory above a mount point of a build step. The runtime creates it, or copies it to the upper
/// directory, only to create the mount point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountParent {
    /// The path without symlinks and without a leading slash.
    pub path: PathBuf,
    /// Its `st_mode`, UID and GID before the step, or `None` if it did not exist.
    pub before: Option<(u32, u32, u32)>,
}

/// The file system changes of one build step.
pub(super) struct StepFiles<'a> {
    pub(super) upper: &'a Path,
    pub(super) mount_parents: &'a [MountParent],
    /// Mount points, without a leading slash.
    pub(super) mounted: &'a [PathBuf],
    /// Upper limit for modification times, in Unix seconds.
    pub(super) max_mtime: Option<i64>,
}

impl StepFiles<'_> {
    /// Moves the changes into the new directory `layer`.
    pub(super) fn move_to(&self, layer: &Path) -> Result<UnpackSummary, DiskError> {
        let mut totals = UnpackSummary {
            bytes: 0,
            entries: 0,
            implied: vec![PathBuf::new()],
            has_end_marker: true,
            newest_mtime: 0,
        };
        let upper = open_directory(CWD, self.upper).on("open", self.upper)?;
        self.normalise(&upper, Path::new(""), &mut totals)?;
        // Move the entries, not the upper directory itself: the kernel marks that as in use until the mount
        // is torn down.
        std::fs::create_dir(layer).on("create", layer)?;
        let target = open_directory(CWD, layer).on("open", layer)?;
        for name in list_names(&upper).on("list", self.upper)? {
            let path = Path::new(OsStr::from_bytes(name.to_bytes()));
            rustix::fs::renameat(&upper, &name, &target, &name).on("create", &layer.join(path))?;
        }
        Ok(totals)
    }

    fn normalise(
        &self,
        directory: &OwnedFd,
        path: &Path,
        totals: &mut UnpackSummary,
    ) -> Result<(), DiskError> {
        let dir_path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        for name in list_names(directory).on("list", &self.upper.join(path))? {
            let name = OsStr::from_bytes(name.to_bytes());
            let path = path.join(name);
            let file_path = dir_path.join(name);
            let display_path = self.upper.join(&path);
            if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(DiskError::new("read", &display_path, Errno::NAMETOOLONG));
            }
            let metadata = file_path.symlink_metadata().on("read", &display_path)?;
            if self.mounted.contains(&path) || metadata.file_type().is_socket() {
                remove_at(directory, name).on("remove", &display_path)?;
                continue;
            }
            if metadata.is_dir() {
                self.normalise(
                    &open_directory(directory, name).on("open", &display_path)?,
                    &path,
                    totals,
                )?;
            } else if metadata.is_file() {
                // Count a hard-linked file once by splitting its size among its links.
                totals.bytes += metadata.len() / metadata.nlink().max(1);
            }
            let seconds = metadata.mtime().min(self.max_mtime.unwrap_or(i64::MAX)).max(0);
            reset_attributes(&file_path, seconds).on("set the attributes of", &display_path)?;
            let is_leftover = self.only_held_mount_points(&path, &file_path, &metadata);
            if is_leftover.on("read", &display_path)? {
                remove_at(directory, name).on("remove", &display_path)?;
                continue;
            }
            totals.entries += 1;
            totals.newest_mtime = totals.newest_mtime.max(seconds);
        }
        Ok(())
    }

    /// Returns whether a normalised directory is in the upper directory only because of mount points, such as
    /// `/etc` for `/etc/hosts`.
    fn only_held_mount_points(&self, path: &Path, file_path: &Path, own: &Metadata) -> io::Result<bool> {
        let Some(parent) = self.mount_parents.iter().find(|parent| parent.path == path) else {
            return Ok(false);
        };
        if !own.is_dir() || file_path.read_dir()?.next().is_some() {
            return Ok(false);
        }
        Ok(match parent.before {
            None => true,
            Some(before) => {
                before == (own.mode(), own.uid(), own.gid()) && attribute_names(file_path)?.is_empty()
            }
        })
    }
}

/// Removes the xattrs that archives omit and sets the access and modification times.
fn reset_attributes(file_path: &Path, seconds: i64) -> Result<(), Errno> {
    // The archive writer turns `opaque` into a whiteout, and fails on the other two.
    let overlay = crate::rootless::overlay_xattrs();
    let preserved = [overlay.opaque, overlay.redirect, overlay.metacopy].map(str::as_bytes);
    for name in attribute_names(file_path)?.split(|byte| *byte == 0) {
        let local = ["trusted.", "user.overlay.", "system.posix_acl_"];
        if local.iter().any(|prefix| name.starts_with(prefix.as_bytes())) && !preserved.contains(&name) {
            rustix::fs::lremovexattr(file_path, name)?;
        }
    }
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::utimensat(CWD, file_path, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// Returns a file's xattr names, each NUL-terminated.
pub(super) fn attribute_names(file_path: &Path) -> Result<Vec<u8>, Errno> {
    let mut list = Vec::with_capacity(MAX_LIST_BYTES);
    match rustix::fs::llistxattr(file_path, rustix::buffer::spare_capacity(&mut list)) {
        Ok(_) | Err(Errno::OPNOTSUPP) => Ok(list),
        Err(errno) => Err(errno),
    }
}
