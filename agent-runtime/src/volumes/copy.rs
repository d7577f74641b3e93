//! Copies a directory of an image into an empty volume, preserving metadata.
//!
//! The image is read through a merged view of its layers that symlinks cannot escape. For a local volume, the
//! copy is made in a sibling directory, and its entries are then moved into the volume. The volume's own directory is
//! never replaced, because running containers may have mounted it.

use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, RenameFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid,
    XattrFlags,
};
use rustix::io::Errno;
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::{clear_directory, list_names, open_directory, remove_tree};
use shoal_images::image::blocking;
use shoal_images::rootless::{can_create, is_mark};
use shoal_images::snapshot::view;
use shoal_images::unpack::open_in_root;

use super::crash_point::step;
use super::{Shared, VolumeError, Volumes};

/// Maximum directory depth. Deeper trees are rejected.
pub(super) const MAX_DEPTH: usize = 200;

/// The kernel's size limit for an xattr value or name list.
const MAX_XATTR_BYTES: usize = 65536;

/// Error from populating a volume from an image.
#[derive(Debug, thiserror::Error)]
pub enum PopulateError {
    /// The volume is not usable.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The path in the image is a file.
    #[error("{path} in the image is not a directory, so no volume can be mounted there", path = path.display())]
    NotADirectory { path: PathBuf },
    /// The directory tree is too deep.
    #[error("{path} in the image has more than {MAX_DEPTH} levels of directories", path = path.display())]
    TooDeep { path: PathBuf },
    /// A file operation failed.
    #[error("cannot copy the image's files into volume {name:?}")]
    Disk {
        name: String,
        #[source]
        source: DiskError,
    },
}

impl Volumes {
    /// Like [`Self::populate`], for a directory in a volume. Does nothing unless it is an empty directory.
    ///
    /// # Errors
    /// Fails if `path` is not a directory, or on a disk error.
    pub async fn populate_subpath(
        &self,
        (name, subpath): (&str, &Path),
        lowers: &[PathBuf],
        path: &Path,
    ) -> Result<(), PopulateError> {
        let volume = self.inspect(name).await?;
        let is_mounted = volume.is_plugin() || !volume.options.is_empty() || volume.mountpoint.is_symlink();
        let volume_lock = self.shared.mount_lock(name);
        let _guard = volume_lock.lock().await;
        let shared = Arc::clone(&self.shared);
        let subpath = subpath.to_owned();
        let lowers = lowers.to_vec();
        let path = path.to_owned();
        let work = move || {
            // A mounted file system may hang, which must not block other volumes.
            let _guard = (!is_mounted).then(|| shared.lock());
            // An unusable subpath is reported when it is mounted.
            let Ok(Some(directory)) = open_if_empty(&volume.mountpoint, &subpath) else {
                return Ok(());
            };
            // Go through the descriptor, because another container can replace the path with a symlink.
            let destination = PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()));
            let disk = |source| PopulateError::Disk {
                name: volume.name.clone(),
                source,
            };
            let data = shared.dir.join(&volume.name).join("_data");
            match copy_from_image(&lowers, &path, (&destination, &data), &disk) {
                Ok(true) => sync(&destination).map_err(disk),
                Ok(false) => Ok(()),
                // Other nodes may have written to a plugin's volume meanwhile, so a partial copy stays.
                Err(error) if volume.is_plugin() => Err(error),
                Err(error) => clear_directory(&destination).map_err(disk).and(Err(error)),
            }
        };
        blocking(work)
            .await
            .unwrap_or(Err(PopulateError::Volume(VolumeError::Stopped)))
    }
}

/// Opens the directory `subpath` in `data` if it is empty.
fn open_if_empty(data: &Path, subpath: &Path) -> Result<Option<OwnedFd>, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let inside = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    // The directory of a mirror is a symlink.
    let data = open_directory(rustix::fs::CWD, data.join("."))?;
    let directory = rustix::fs::openat2(&data, subpath, flags, Mode::empty(), inside)?;
    Ok(list_names(&directory)?.is_empty().then_some(directory))
}

impl Shared {
    pub(super) fn populate(&self, name: &str, lowers: &[PathBuf], path: &Path) -> Result<(), PopulateError> {
        let _guard = self.lock();
        let volume = self.read(name)?;
        let disk = |source| PopulateError::Disk {
            name: name.to_owned(),
            source,
        };
        let data = &volume.mountpoint;
        let complete = self.dir.join(name).join("_data.complete");
        if complete.exists() {
            return move_entries(&complete, data).map_err(disk);
        }
        let mut entries = std::fs::read_dir(data).on("list", data).map_err(disk)?;
        if entries.next().is_some() {
            return Ok(());
        }
        let temp_dir = self.dir.join(name).join("_data.new");
        remove_tree(&temp_dir).map_err(disk)?;
        let copied = copy_from_image(lowers, path, (&temp_dir, data), &disk);
        match copied {
            Ok(true) => {
                step("populate.1-copied");
                sync(&temp_dir)
                    .and_then(|()| std::fs::rename(&temp_dir, &complete).on("create", &complete))
                    .and_then(|()| sync_directory(&self.dir.join(name)))
                    .and_then(|()| move_entries(&complete, data))
                    .map_err(disk)?;
                step("populate.3-visible");
                Ok(())
            }
            Ok(false) => Ok(()),
            Err(error) => {
                remove_tree(&temp_dir).map_err(disk)?;
                Err(error)
            }
        }
    }
}

/// Moves the entries and the metadata of `copy` into `data`, and removes `copy`. An entry that a container has
/// created meanwhile stays. Calling again after a crash completes the work.
fn move_entries(copy: &Path, data: &Path) -> Result<(), DiskError> {
    let from = open_directory(rustix::fs::CWD, copy).on("open", copy)?;
    let to = open_directory(rustix::fs::CWD, data).on("open", data)?;
    let stat = rustix::fs::fstat(&from).on("inspect", copy)?;
    for name in list_names(&from).on("list", copy)? {
        let moved = match rustix::fs::renameat_with(&from, &name, &to, &name, RenameFlags::NOREPLACE) {
            // Some file systems, such as ZFS before 2.2, do not support the flag.
            Err(Errno::INVAL) => rustix::fs::renameat(&from, &name, &to, &name),
            Err(Errno::EXIST) => Ok(()),
            other => other,
        };
        moved.on("fill", data)?;
        step("populate.2-entry-moved");
    }
    copy_metadata(&from, &to, &stat).on("fill", data)?;
    rustix::fs::fsync(&to).on("sync", data)?;
    remove_tree(copy)
}

pub(super) fn sync(path: &Path) -> Result<(), DiskError> {
    let handle = File::open(path).on("open", path)?;
    rustix::fs::syncfs(&handle).on("sync", path)
}

/// Copies the image's `path` to `destination`, for the volume whose directory is `data`. Returns `false` if
/// the image lacks `path`.
pub(super) fn copy_from_image(
    lowers: &[PathBuf],
    path: &Path,
    (destination, data): (&Path, &Path),
    disk: &impl Fn(DiskError) -> PopulateError,
) -> Result<bool, PopulateError> {
    let Some(bottom) = lowers.last() else {
        return Ok(false);
    };
    // A read-only overlay needs at least two layers, so add an empty one below a single layer.
    let mut stack = lowers.to_vec();
    let empty = data.with_file_name("_data.empty");
    if lowers.len() == 1 {
        remove_tree(&empty).map_err(disk)?;
        std::fs::create_dir(&empty).on("create", &empty).map_err(disk)?;
        stack.push(empty.clone());
    }
    let view = view::mount_overlay(&stack, None, true);
    remove_tree(&empty).map_err(disk)?;
    let root = view.map_err(disk)?;
    let relative = path.strip_prefix("/").unwrap_or(path);
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let source = match open_in_root(&root, relative, flags) {
        Ok(source) => source,
        Err(Errno::NOENT) => return Ok(false),
        Err(Errno::NOTDIR) => {
            return Err(PopulateError::NotADirectory {
                path: path.to_owned(),
            });
        }
        Err(errno) => return Err(disk(DiskError::new("open", &bottom.join(relative), errno))),
    };
    match std::fs::create_dir(destination) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
        other => other.on("create", destination).map_err(disk)?,
    }
    let target = open_directory(rustix::fs::CWD, destination)
        .on("open", destination)
        .map_err(disk)?;
    let mut copier = Copier {
        links: HashMap::new(),
        root: &target,
    };
    match copier.copy_dir(&source, &target, Path::new(""), 0) {
        Ok(()) => Ok(true),
        Err(CopyError::TooDeep) => Err(PopulateError::TooDeep {
            path: path.to_owned(),
        }),
        Err(CopyError::System(at, error)) => Err(disk(DiskError::new("copy", &path.join(at), error))),
    }
}

enum CopyError {
    TooDeep,
    System(PathBuf, std::io::Error),
}

struct Copier<'a> {
    /// Path of the first copy of each hard-linked file, by inode.
    links: HashMap<u64, PathBuf>,
    root: &'a OwnedFd,
}

impl Copier<'_> {
    fn copy_dir(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path, depth: usize) -> Result<(), CopyError> {
        if depth > MAX_DEPTH {
            return Err(CopyError::TooDeep);
        }
        let at = |name: &CStr| path.join(OsStr::from_bytes(name.to_bytes()));
        for name in list_names(from).map_err(|errno| CopyError::System(path.to_owned(), errno.into()))? {
            let fail = |error: std::io::Error| CopyError::System(at(&name), error);
            let stat = rustix::fs::statat(from, &name, AtFlags::SYMLINK_NOFOLLOW)
                .map_err(|errno| fail(errno.into()))?;
            if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
                let source_dir = open_directory(from, name.as_c_str()).map_err(|errno| fail(errno.into()))?;
                let target_dir = rustix::fs::mkdirat(to, &name, Mode::from_raw_mode(0o700))
                    .and_then(|()| open_directory(to, name.as_c_str()))
                    .map_err(|errno| fail(errno.into()))?;
                self.copy_dir(&source_dir, &target_dir, &at(&name), depth + 1)?;
            } else {
                self.copy_non_dir(from, to, &name, &stat, &at(&name))
                    .map_err(fail)?;
            }
        }
        // Copy the directory's metadata last, because adding entries changes its times.
        let copied = rustix::fs::fstat(from)
            .map_err(std::io::Error::from)
            .and_then(|stat| copy_metadata(from, to, &stat));
        copied.map_err(|error| CopyError::System(path.to_owned(), error))
    }

    fn copy_non_dir(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        name: &CStr,
        stat: &Stat,
        path: &Path,
    ) -> std::io::Result<()> {
        let kind = FileType::from_raw_mode(stat.st_mode);
        if stat.st_nlink > 1 {
            if let Some(first) = self.links.get(&stat.st_ino) {
                // This copier created both paths, so they contain no symlinks.
                let first_parent = first.parent().unwrap_or(Path::new(""));
                let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let parent = open_in_root(self.root, first_parent, flags)?;
                let first_name = first.file_name().unwrap_or_default();
                return Ok(rustix::fs::linkat(
                    &parent,
                    first_name,
                    to,
                    name,
                    AtFlags::empty(),
                )?);
            }
            self.links.insert(stat.st_ino, path.to_owned());
        }
        if kind == FileType::RegularFile {
            let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let source = File::from(rustix::fs::openat(from, name, read, Mode::empty())?);
            let write = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let target = File::from(rustix::fs::openat(to, name, write, Mode::from_raw_mode(0o600))?);
            // Uses reflinks or an in-kernel copy where possible.
            std::io::copy(&mut &source, &mut &target)?;
            return copy_metadata(&source, &target, stat);
        }
        if kind == FileType::Symlink {
            let target = rustix::fs::readlinkat(from, name, Vec::new())?;
            rustix::fs::symlinkat(&target, to, name)?;
        } else if !can_create(kind) {
            return Ok(());
        } else {
            rustix::fs::mknodat(
                to,
                name,
                kind,
                Mode::from_raw_mode(stat.st_mode & 0o7777),
                stat.st_rdev,
            )?;
        }
        let (uid, gid) = owners(stat);
        rustix::fs::chownat(to, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
        if kind != FileType::Symlink {
            rustix::fs::chmodat(
                to,
                name,
                Mode::from_raw_mode(stat.st_mode & 0o7777),
                AtFlags::empty(),
            )?;
        }
        Ok(rustix::fs::utimensat(
            to,
            name,
            &times(stat),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }
}

/// Copies owner, mode, xattrs and times, in an order in which no step undoes an earlier one.
pub(super) fn copy_metadata(from: &impl AsFd, to: &impl AsFd, stat: &Stat) -> std::io::Result<()> {
    let (uid, gid) = owners(stat);
    rustix::fs::fchown(to, uid, gid)?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    let mut list = vec![0; MAX_XATTR_BYTES];
    let length = match rustix::fs::flistxattr(from, &mut list[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        other => other?,
    };
    for name in list[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
    {
        // Skip xattrs that belong to overlayfs or SELinux rather than to the file.
        if name.starts_with(b"trusted.") || name == b"security.selinux" || is_mark(name) {
            continue;
        }
        let mut value = vec![0; MAX_XATTR_BYTES];
        let length = rustix::fs::fgetxattr(from, name, &mut value[..])?;
        rustix::fs::fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(rustix::fs::futimens(to, &times(stat))?)
}

fn owners(stat: &Stat) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))
}

fn times(stat: &Stat) -> Timestamps {
    let time = |seconds, nanos: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: i64::try_from(nanos).unwrap_or(0),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}
