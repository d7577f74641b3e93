//! Inspects the directories that are replaced, and opens paths in them without following symlinks.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, XattrFlags};
use rustix::io::Errno;
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::open_directory;
use shoal_images::rootless::is_mark;
use shoal_images::unpack::is_volume_xattr;

/// The directory in a mount point that holds staged copies and replaced files. Backups, moves and exports skip it.
pub(super) const RESERVED_DIR: &str = ".shoal-restore";

/// The kernel's limit on an xattr's value, and on the list of names.
const MAX_XATTR_BYTES: usize = 65536;

/// How much of a YAML file is searched for the key that makes it a compose file.
const MAX_COMPOSE_BYTES: u64 = 1 << 20;

/// Directories that belong to the machine even if a service writes to them. So do those in `/home`.
const MACHINE_DIRS: [&str; 13] = [
    "/", "/etc", "/home", "/media", "/mnt", "/opt", "/root", "/srv", "/tmp", "/usr", "/var", "/var/lib",
    "/var/log",
];

/// An open directory. Its path leads to it even if a container replaces it, or a parent, with a symlink.
#[derive(Debug)]
pub(super) struct PinnedDir {
    pub(super) path: PathBuf,
    _directory: OwnedFd,
}

impl PinnedDir {
    /// Opens `relative` below `top`. If `creates`, missing directories are created for root only.
    pub(super) fn open(top: &Path, relative: &Path, creates: bool) -> Result<Self, DiskError> {
        let mut path = top.to_owned();
        let mut directory = open_directory(CWD, top.join(".")).on("open", top)?;
        for name in relative {
            path.push(name);
            match creates.then(|| rustix::fs::mkdirat(&directory, name, Mode::RWXU)) {
                None | Some(Err(Errno::EXIST)) => {}
                Some(created) => created
                    .and_then(|()| rustix::fs::fsync(&directory))
                    .on("create", &path)?,
            }
            directory = open_directory(&directory, name).on("open the directory", &path)?;
        }
        // The process ID makes the path valid for child processes too.
        let own = Path::new("/proc/self");
        let path = own
            .canonicalize()
            .on("read", own)?
            .join(format!("fd/{}", directory.as_raw_fd()));
        Ok(Self {
            path,
            _directory: directory,
        })
    }
}

/// Returns whether the path exists, even as a dangling symlink.
pub(super) fn exists(path: &Path) -> Result<bool, DiskError> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true).on("find", path),
    }
}

/// Returns whether the path is a mount point, including that of a bind mount.
pub(super) fn is_mount_point(path: &Path) -> bool {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return true;
    };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    open_directory(CWD, parent.join("."))
        .and_then(|parent| rustix::fs::openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV))
        .is_err_and(|errno| errno == Errno::XDEV)
}

/// Fails if a file system is mounted below `dir`, in or above `part`. A rename would take the mount along, and after
/// the next boot the disk would hide the new files.
pub(super) fn check_one_file_system(dir: &Path, part: Option<&Path>) -> Result<(), DiskError> {
    let found =
        super::mounting::mount_below(dir, part.unwrap_or(Path::new(""))).on("find the mounts in", dir)?;
    found.map_or(Ok(()), |point| {
        let problem = format!(
            "another file system is mounted at {point}; restore the other paths with --path, or restore a copy with \
             --as and take the files from there, or export the folder"
        );
        Err(io::Error::other(problem)).on("replace or move", dir)
    })
}

/// Lists the entries that are data. A missing directory has none, and neither has a new file system.
pub(super) fn contents(dir: &Path) -> Result<Vec<OsString>, DiskError> {
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.on("list", dir)?,
    };
    let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name())).collect();
    let mut names = names.on("list", dir)?;
    let is_empty = |name: &OsString| dir.join(name).read_dir().is_ok_and(|mut it| it.next().is_none());
    names.retain(|name| name != RESERVED_DIR && !(name == "lost+found" && is_empty(name)));
    Ok(names)
}

/// Returns whether a directory is more than a service's data: a checkout, or a directory of the machine or of a user.
pub(super) fn is_protected(dir: &Path) -> bool {
    let is_compose_file = |path: PathBuf| {
        let mut text = String::new();
        path.extension().is_some_and(|it| it == "yaml" || it == "yml")
            && path.is_file()
            && std::fs::File::open(&path)
                .is_ok_and(|file| file.take(MAX_COMPOSE_BYTES).read_to_string(&mut text).is_ok())
            && text
                .lines()
                .any(|line| line.starts_with("services:") || line.starts_with("include:"))
    };
    MACHINE_DIRS.iter().any(|it| dir == Path::new(it))
        || dir.parent() == Some(Path::new("/home"))
        || [".git", ".hg", ".svn"].iter().any(|name| dir.join(name).exists())
        || contents(dir).is_ok_and(|names| names.iter().any(|name| is_compose_file(dir.join(name))))
}

/// Gives `to` the identity of the data in `from`, if that has one.
pub(super) fn copy_identity(from: &Path, to: &Path) -> Result<(), DiskError> {
    copy_xattrs(from, to, is_mark).on("set an attribute of", to)
}

/// Removes a directory's identity, so that its data counts as missing.
pub(super) fn remove_identity(dir: &Path) -> Result<(), DiskError> {
    remove_xattrs(dir, is_mark).on("remove an attribute of", dir)
}

/// Gives the directory `to` the owner, mode, time and xattrs of `from`, except for its identity.
pub(super) fn copy_attributes(from: &Path, to: &Path) -> Result<(), DiskError> {
    let copy = || {
        remove_xattrs(to, is_volume_xattr)?;
        shoal_images::unpack::copy_attributes(&open_directory(CWD, from)?, &open_directory(CWD, to)?)?;
        copy_xattrs(from, to, is_volume_xattr)
    };
    copy().on("set the attributes of", to)?;
    sync_directory(to)
}

fn xattr_names(path: &Path, filter: fn(&[u8]) -> bool) -> Result<Vec<Vec<u8>>, Errno> {
    let mut list = vec![0; MAX_XATTR_BYTES];
    let length = match rustix::fs::llistxattr(path, &mut list[..]) {
        Err(Errno::OPNOTSUPP | Errno::NOENT) => 0,
        length => length?,
    };
    let names = list[..length].split(|byte| *byte == 0);
    Ok(names.filter(|name| filter(name)).map(<[u8]>::to_vec).collect())
}

fn copy_xattrs(from: &Path, to: &Path, filter: fn(&[u8]) -> bool) -> Result<(), Errno> {
    let mut value = vec![0; MAX_XATTR_BYTES];
    xattr_names(from, filter)?.iter().try_for_each(|name| {
        let length = rustix::fs::lgetxattr(from, &name[..], &mut value[..])?;
        rustix::fs::lsetxattr(to, &name[..], &value[..length], XattrFlags::empty())
    })
}

fn remove_xattrs(path: &Path, filter: fn(&[u8]) -> bool) -> Result<(), Errno> {
    xattr_names(path, filter)?
        .iter()
        .try_for_each(|name| rustix::fs::lremovexattr(path, &name[..]))
}
