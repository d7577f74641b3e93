//! Turns the upper directory of a finished build step into a layer by moving its files, without copying them.
//!
//! Afterwards the files are what unpacking the layer's archive on another node gives: no mount points, sockets or
//! attributes that the archive leaves out, and times in whole seconds. No process may use the directory any more.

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
use crate::content::tree::{names, open_directory, remove_at};
use crate::unpack::Unpacked;

/// The longest list of attribute names that the kernel returns.
const MAX_LIST_BYTES: usize = 65536;

/// `PATH_MAX`: no node could unpack a longer name. It bounds the walk's depth too.
const MAX_PATH_BYTES: usize = 4096;

/// Attributes of overlayfs that the archive's writer needs: it records the first and refuses the others.
const MEANINGFUL: [&[u8]; 3] = [
    b"trusted.overlay.opaque",
    b"trusted.overlay.redirect",
    b"trusted.overlay.metacopy",
];

/// The changes of one step.
pub(super) struct StepFiles<'a> {
    pub(super) upper: &'a Path,
    /// The layers below, topmost first.
    pub(super) lowers: &'a [PathBuf],
    /// Mount points, without a leading slash.
    pub(super) mounted: &'a [PathBuf],
    /// No file keeps a later time, in Unix seconds.
    pub(super) latest: Option<i64>,
}

impl StepFiles<'_> {
    /// Moves the changes into the new directory `layer`.
    pub(super) fn move_to(&self, layer: &Path) -> Result<Unpacked, DiskError> {
        let mut totals = Unpacked {
            bytes: 0,
            entries: 0,
            implied: vec![PathBuf::new()],
            marked_end: true,
            newest: 0,
        };
        let upper = open_directory(CWD, self.upper).on("open", self.upper)?;
        self.normalise(&upper, Path::new(""), &mut totals)?;
        // The upper directory itself stays: the kernel marks it as in use until it has torn down the mount.
        std::fs::create_dir(layer).on("create", layer)?;
        let target = open_directory(CWD, layer).on("open", layer)?;
        for name in names(&upper).on("list", self.upper)? {
            let path = Path::new(OsStr::from_bytes(name.to_bytes()));
            if !self
                .only_held_mount_points(path)
                .on("read", &self.upper.join(path))?
            {
                rustix::fs::renameat(&upper, &name, &target, &name).on("create", &layer.join(path))?;
            }
        }
        Ok(totals)
    }

    fn normalise(&self, directory: &OwnedFd, path: &Path, totals: &mut Unpacked) -> Result<(), DiskError> {
        let held = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        for name in names(directory).on("list", &self.upper.join(path))? {
            let name = OsStr::from_bytes(name.to_bytes());
            let (path, place) = (path.join(name), held.join(name));
            let shown = self.upper.join(&path);
            if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(DiskError::new("read", &shown, Errno::NAMETOOLONG));
            }
            let metadata = place.symlink_metadata().on("read", &shown)?;
            if self.mounted.contains(&path) || metadata.file_type().is_socket() {
                remove_at(directory, name).on("remove", &shown)?;
                continue;
            }
            if metadata.is_dir() {
                self.normalise(
                    &open_directory(directory, name).on("open", &shown)?,
                    &path,
                    totals,
                )?;
            } else if metadata.is_file() {
                // Each name of a file counts its share.
                totals.bytes += metadata.len() / metadata.nlink().max(1);
            }
            let seconds = metadata.mtime().min(self.latest.unwrap_or(i64::MAX)).max(0);
            reset_attributes(&place, seconds).on("set the attributes of", &shown)?;
            totals.entries += 1;
            totals.newest = totals.newest.max(seconds);
        }
        Ok(())
    }

    /// Whether a top-level directory was copied up only for mount points in it, as `/etc` is for `/etc/hosts`.
    fn only_held_mount_points(&self, name: &Path) -> io::Result<bool> {
        if !self.mounted.iter().any(|target| target.starts_with(name)) {
            return Ok(false);
        }
        let place = self.upper.join(name);
        let access = |metadata: &Metadata| (metadata.mode(), metadata.uid(), metadata.gid());
        let own = place.symlink_metadata()?;
        let below = self
            .lowers
            .iter()
            .find_map(|lower| lower.join(name).symlink_metadata().ok());
        Ok(own.is_dir()
            && below.is_some_and(|below| access(&below) == access(&own))
            && place.read_dir()?.next().is_none()
            && attribute_names(&place)?.is_empty())
    }
}

/// Removes the extended attributes that no archive carries, and sets the time.
fn reset_attributes(place: &Path, seconds: i64) -> Result<(), Errno> {
    for name in attribute_names(place)?.split(|byte| *byte == 0) {
        let is_local = name.starts_with(b"trusted.") || name.starts_with(b"system.posix_acl_");
        if is_local && !MEANINGFUL.contains(&name) {
            rustix::fs::lremovexattr(place, name)?;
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
    rustix::fs::utimensat(CWD, place, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// The names of a file's extended attributes, each ended by a zero byte.
pub(super) fn attribute_names(place: &Path) -> Result<Vec<u8>, Errno> {
    let mut list = Vec::with_capacity(MAX_LIST_BYTES);
    match rustix::fs::llistxattr(place, rustix::buffer::spare_capacity(&mut list)) {
        Ok(_) | Err(Errno::OPNOTSUPP) => Ok(list),
        Err(errno) => Err(errno),
    }
}
