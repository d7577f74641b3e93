//! Directory trees that a container controls: listing them, detecting changes, and writing copies.
//!
//! Every path is resolved by the kernel beneath the tree's root, without following any symlink.

mod blocks;
mod pass;
mod scan;
mod writer;

pub(crate) use blocks::{BLOCK_BYTES, Blocks, Change};
pub(crate) use pass::{Pass, Phase, converge};
pub(crate) use scan::{clock, find, scan};
pub(crate) use writer::Writer;

use crate::error::{Error, FileContext as _, Result};
use rustix::{
    fs::{self, FileType, Mode, OFlags, ResolveFlags, Stat},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use shoal_core::model::syntax::backup::Excludes;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

/// Up to this many files are synced one by one. For more, one sync of the whole file system is faster.
const MAX_SINGLE_SYNCS: usize = 256;

/// The top directory of a tree.
#[derive(Debug)]
pub(crate) struct Root {
    fd: OwnedFd,
    path: PathBuf,
    /// The entries that a listing leaves out.
    excludes: Excludes,
}

/// One name in a tree. Sockets are left out, because they are useless without their process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Relative to the root, for which it is empty.
    pub(crate) path: PathBuf,
    pub(crate) kind: Kind,
    pub(crate) attributes: Attributes,
    pub(crate) stamp: Stamp,
    pub(crate) links: u64,
    /// The bytes that the file occupies on disk.
    pub(crate) allocated: u64,
    /// Whether a later change is certain to alter the stamp, once the file has been synced.
    pub(crate) is_settled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File,
    Symlink(OsString),
    Fifo,
    BlockDevice(u64),
    CharDevice(u64),
}

/// The metadata that a copy preserves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    /// The permissions with the setuid, setgid and sticky bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Nanoseconds since 1970.
    pub(crate) mtime: i128,
    /// They include ACLs and capabilities.
    pub(crate) xattrs: BTreeMap<OsString, Vec<u8>>,
}

/// The fields of `stat` that reveal a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) inode: Inode,
    pub(crate) size: u64,
    pub(crate) mtime: i128,
    pub(crate) ctime: i128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Inode {
    pub(crate) device: u64,
    pub(crate) number: u64,
}

const NANOS_PER_SECOND: i128 = 1_000_000_000;

impl Root {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self {
            fd: fs::open(path, flags, Mode::empty()).context("open the directory", path)?,
            path: path.to_owned(),
            excludes: Excludes::default(),
        })
    }

    pub(crate) fn excluding(self, excludes: Excludes) -> Self {
        Self { excludes, ..self }
    }

    /// Returns the full path of an entry, for messages.
    pub(crate) fn join(&self, path: &Path) -> PathBuf {
        self.path.components().chain(path.components()).collect()
    }

    pub(crate) fn error(&self, action: &'static str, path: &Path, cause: impl Into<io::Error>) -> Error {
        Error::file(action, &self.join(path), cause)
    }

    /// Opens an entry. With `OFlags::PATH`, the entry itself may be a symlink.
    fn resolve(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        fs::openat2(
            &self.fd,
            path,
            flags | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
        )
    }

    /// Opens a regular file, or fails with `EINVAL`. The type is checked first, because opening a device has side
    /// effects and opening a FIFO blocks.
    fn open_file(&self, path: &Path, access: OFlags) -> Result<(File, Stamp), Errno> {
        let handle = self.resolve(path, OFlags::PATH)?;
        let stat = fs::fstat(&handle)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(Errno::INVAL);
        }
        let reopen = |flags| {
            fs::open(
                proc_path(&handle),
                access | flags | OFlags::CLOEXEC,
                Mode::empty(),
            )
        };
        let file = reopen(OFlags::NOATIME).or_else(|_| reopen(OFlags::empty()));
        // A missing /proc must not look like a file that has vanished.
        let file = file.map_err(|errno| {
            if errno == Errno::NOENT {
                Errno::NOSYS
            } else {
                errno
            }
        })?;
        Ok((file.into(), Stamp::of(&stat)))
    }
}

impl Entry {
    pub(crate) fn is_file(&self) -> bool {
        self.kind == Kind::File
    }

    pub(crate) fn is_hard_linked(&self) -> bool {
        self.kind != Kind::Directory && self.links > 1
    }

    /// Returns the size of a regular file, and 0 for other entries.
    pub(crate) fn size(&self) -> u64 {
        if self.is_file() { self.stamp.size } else { 0 }
    }
}

impl Stamp {
    fn of(stat: &Stat) -> Self {
        Self {
            inode: Inode {
                device: stat.st_dev,
                number: stat.st_ino,
            },
            size: stat.st_size.unsigned_abs(),
            mtime: i128::from(stat.st_mtime) * NANOS_PER_SECOND + i128::from(stat.st_mtime_nsec),
            ctime: i128::from(stat.st_ctime) * NANOS_PER_SECOND + i128::from(stat.st_ctime_nsec),
        }
    }
}

/// Returns a path to an open entry, for the system calls that accept no `O_PATH` descriptor.
fn proc_path(fd: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

/// Returns whether an error means that an entry was removed, renamed or replaced after it was listed.
fn has_vanished(errno: Errno) -> bool {
    [
        Errno::NOENT,
        Errno::NOTDIR,
        Errno::LOOP,
        Errno::INVAL,
        Errno::XDEV,
    ]
    .contains(&errno)
}

/// Returns the names in a list from `listxattr`. SELinux labels and Shoal's own marks are left out, because they belong
/// to the host.
fn xattr_names(list: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<OsString>, Errno> {
    let names = match read_xattr_bytes(list) {
        Err(Errno::NOTSUP) => return Ok(Vec::new()),
        names => names?,
    };
    let names = names.split(|byte| *byte == 0);
    Ok(names
        .filter(|name| {
            let is_mark = name.starts_with(b"trusted.shoal.") || name.starts_with(b"user.shoal.");
            !name.is_empty() && name != b"security.selinux" && !is_mark
        })
        .map(|name| std::os::unix::ffi::OsStringExt::from_vec(name.to_vec()))
        .collect())
}

/// Calls `listxattr` or `getxattr` with a buffer that is large enough.
fn read_xattr_bytes(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    /// The kernel's limit for a value and for a list of names.
    const MAX_BYTES: usize = 64 << 10;
    let attempt = |capacity| {
        let mut buffer = vec![0; capacity];
        read(&mut buffer).map(|length| buffer[..length].to_vec())
    };
    match attempt(256) {
        Err(Errno::RANGE) => attempt(MAX_BYTES),
        result => result,
    }
}
