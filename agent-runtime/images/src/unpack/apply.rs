//! Writes archive entries into the tree: removes what an entry replaces, writes its data, and sets its owner,
//! mode and times.
//!
//! An entry replaces any earlier one of the same name, except that a directory over a directory keeps its
//! contents. Whiteouts are converted to overlayfs format: a 0/0 character device, or the opaque xattr on a
//! directory.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Timestamps, XattrFlags};
use rustix::io::Errno;

use super::entry::{EntryProblem, Item, ItemKind};
use super::location::{EntryLocation, is_whiteout, owners, stat, times};
use super::space::SpaceBudget;
use super::sparse::SparseMap;
use super::stream::TarStream;
use super::tree::{Tree, TreeError, open_in_root};
use super::{UnpackError, UnpackLimits};
use crate::content::disk::DiskError;
use crate::content::tree::{open_directory, remove_at};
use crate::rootless::{can_create, is_rootless, overlay_xattrs};
use crate::sys::start_writeback;

/// Maximum total size of the directory paths held in memory until their times are set.
const MAX_DIRECTORY_NAME_BYTES: usize = 256 << 20;

const COPY_BYTES: usize = 128 << 10;

/// Files of at least this size start writeback at once, so that the commit's sync is shorter. Smaller ones
/// are left for the kernel to batch.
const WRITEBACK_BYTES: u64 = 128 << 10;

/// Restrictions for unpacking over an existing tree.
#[derive(Debug, Clone, Copy)]
pub(super) struct OverwriteRules {
    /// Whether to reject replacing a directory with a non-directory, or vice versa.
    pub(super) keep_kinds: bool,
}

/// Writes entries into one tree.
pub(super) struct EntryWriter<'a> {
    tree: Tree,
    dest: &'a Path,
    /// Set when unpacking over an existing tree; `None` for a new layer.
    pub(super) rules: Option<OverwriteRules>,
    limits: UnpackLimits,
    space: SpaceBudget<'a>,
    /// Directory times, applied after all entries have been written.
    times: Vec<(PathBuf, Timestamps)>,
    listed: BTreeSet<PathBuf>,
    name_bytes: usize,
    buffer: Vec<u8>,
}

impl<'a> EntryWriter<'a> {
    /// Creates a writer. `dest` names the tree in errors, and `disk` is a path for checking its free space.
    pub(super) fn new(root: OwnedFd, (dest, disk): (&'a Path, &'a Path), limits: UnpackLimits) -> Self {
        Self {
            tree: Tree::new(root, limits.entries, MAX_DIRECTORY_NAME_BYTES),
            dest,
            rules: None,
            limits,
            space: SpaceBudget::new(disk, limits),
            times: Vec::new(),
            listed: BTreeSet::new(),
            name_bytes: 0,
            buffer: vec![0; COPY_BYTES],
        }
    }

    pub(super) fn write<R: Read>(&mut self, item: &Item, data: &mut TarStream<R>) -> Result<(), UnpackError> {
        match &item.kind {
            ItemKind::Ignored => Ok(()),
            ItemKind::Directory => self.write_directory(item),
            ItemKind::Opaque => self.mark_opaque(&item.path),
            ItemKind::File(size) => {
                let whole = SparseMap {
                    segments: vec![(0, *size)],
                    real_size: *size,
                };
                self.write_file(item, &whole, data)
            }
            ItemKind::Sparse(map) => self.write_file(item, map, data),
            ItemKind::Whiteout => self.create_whiteout(item),
            ItemKind::Hardlink(target) => self.write_hardlink(item, target),
            ItemKind::Symlink(_) | ItemKind::Char(_) | ItemKind::Block(_) | ItemKind::Fifo => {
                self.write_node(item)
            }
        }
    }

    /// Sets the directory times. Returns the bytes written and the directories that had no entry.
    pub(super) fn finish(mut self) -> Result<(u64, Vec<PathBuf>), UnpackError> {
        let root = self
            .tree
            .ensure_directory(Path::new(""))
            .map_err(|error| self.tree_error("open", Path::new(""), error))?;
        for (path, times) in &self.times {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            // Skip a directory that a later entry replaced.
            if let Ok(directory) = open_in_root(&root, path, flags) {
                rustix::fs::futimens(&directory, times)
                    .map_err(|errno| self.disk_error("set the time of", path, errno))?;
            }
        }
        let mut implied: Vec<PathBuf> = std::mem::take(&mut self.tree.implied);
        implied.retain(|path| !self.listed.contains(path));
        if !self.listed.contains(Path::new("")) {
            implied.push(PathBuf::new());
        }
        Ok((self.space.bytes(), implied))
    }

    fn write_directory(&mut self, item: &Item) -> Result<(), UnpackError> {
        let directory = if item.path.as_os_str().is_empty() {
            let root = self
                .tree
                .ensure_directory(Path::new(""))
                .map_err(|error| self.tree_error("open", &item.path, error))?;
            open_directory(&*root, c".").map_err(|errno| self.disk_error("open", &item.path, errno))?
        } else {
            let (parent, name) = self.parent(&item.path)?;
            self.make_directory(
                item,
                &EntryLocation {
                    parent: &parent,
                    name,
                },
            )?
        };
        self.name_bytes += item.path.as_os_str().len();
        if self.name_bytes > MAX_DIRECTORY_NAME_BYTES {
            return Err(UnpackError::TooManyEntries {
                limit: self.limits.entries,
            });
        }
        self.set_metadata(&directory, item)?;
        self.listed.insert(item.path.clone());
        self.times.push((item.path.clone(), times(&item.meta)));
        Ok(())
    }

    fn make_directory(&mut self, item: &Item, location: &EntryLocation<'_>) -> Result<OwnedFd, UnpackError> {
        let fail = |errno| DiskError::new("create", &self.dest.join(&item.path), errno);
        let mut is_opaque = false;
        match rustix::fs::mkdirat(location.parent, location.name, Mode::from_raw_mode(0o700)) {
            Ok(()) => {}
            Err(Errno::EXIST) => {
                let stat = stat(location).map_err(fail)?;
                if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
                    if self.rules.is_some_and(|rules| rules.keep_kinds) {
                        return Err(self.entry_error(item, EntryProblem::ReplacesFile));
                    }
                    // If the directory replaces a whiteout, it must be opaque so that the lower directory
                    // stays hidden.
                    is_opaque = is_whiteout(&stat);
                    rustix::fs::unlinkat(location.parent, location.name, AtFlags::empty()).map_err(fail)?;
                    self.tree.invalidate_cache();
                    rustix::fs::mkdirat(location.parent, location.name, Mode::from_raw_mode(0o700))
                        .map_err(fail)?;
                }
            }
            Err(errno) => return Err(fail(errno).into()),
        }
        let directory = open_directory(location.parent, location.name).map_err(fail)?;
        if is_opaque {
            rustix::fs::fsetxattr(&directory, overlay_xattrs().opaque, b"y", XattrFlags::empty())
                .map_err(fail)?;
        }
        Ok(directory)
    }

    fn mark_opaque(&mut self, path: &Path) -> Result<(), UnpackError> {
        let created = self
            .tree
            .ensure_directory(path)
            .map_err(|error| self.tree_error("create", path, error))?;
        // `fsetxattr` does not accept the tree's `O_PATH` descriptors.
        let opened = open_directory(&*created, c".").map_err(|errno| self.disk_error("open", path, errno))?;
        rustix::fs::fsetxattr(&opened, overlay_xattrs().opaque, b"y", XattrFlags::empty())
            .map_err(|errno| self.disk_error("mark as opaque", path, errno))
    }

    fn create_whiteout(&mut self, item: &Item) -> Result<(), UnpackError> {
        let (parent, name) = self.parent(&item.path)?;
        let location = EntryLocation {
            parent: &parent,
            name,
        };
        let fail = |errno| DiskError::new("create the whiteout", &self.dest.join(&item.path), errno);
        match stat(&location) {
            Err(Errno::NOENT) => {
                let device = FileType::CharacterDevice;
                rustix::fs::mknodat(&parent, name, device, Mode::empty(), 0).map_err(fail)?;
                Ok(())
            }
            Err(errno) => Err(fail(errno).into()),
            // A whiteout applies only to lower layers, so keep an entry that this layer has already written.
            // A file hides the lower ones by itself, but a directory must be made opaque.
            Ok(existing) if FileType::from_raw_mode(existing.st_mode) == FileType::Directory => {
                self.mark_opaque(&item.path)
            }
            Ok(_) => Ok(()),
        }
    }

    fn write_file<R: Read>(
        &mut self,
        item: &Item,
        map: &SparseMap,
        data: &mut TarStream<R>,
    ) -> Result<(), UnpackError> {
        let stored = map.segments.iter().map(|(_, length)| length).sum();
        self.space.charge(stored, map.real_size)?;
        let (parent, name) = self.parent(&item.path)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let location = EntryLocation {
            parent: &parent,
            name,
        };
        let mode = Mode::from_raw_mode(0o600);
        let created = self.replace(item, &location, || {
            rustix::fs::openat(location.parent, location.name, flags, mode)
        });
        let file = File::from(match created {
            Err(error) if self.rules.is_some() && is_mount_point(&error) => {
                self.open_mounted(item, &location)?
            }
            created => created?,
        });
        self.copy(item, map, &file, data)?;
        self.set_metadata(&file, item)?;
        rustix::fs::futimens(&file, &times(&item.meta))
            .map_err(|errno| self.disk_error("set the time of", &item.path, errno))
    }

    /// Opens a file that is a mount point for overwriting, since it cannot be unlinked.
    fn open_mounted(&self, item: &Item, location: &EntryLocation<'_>) -> Result<OwnedFd, UnpackError> {
        let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(location.parent, location.name, flags, Mode::empty());
        opened.map_err(|errno| self.disk_error("write", &item.path, errno))
    }

    fn copy<R: Read>(
        &mut self,
        item: &Item,
        map: &SparseMap,
        file: &File,
        data: &mut TarStream<R>,
    ) -> Result<(), UnpackError> {
        let mut file_at_end = file;
        let whole = map.segments.len() == 1 && map.segments[0] == (0, map.real_size);
        for (offset, length) in &map.segments {
            let mut at = *offset;
            let end = offset + length;
            while at < end {
                let want = usize::try_from(end - at)
                    .unwrap_or(usize::MAX)
                    .min(self.buffer.len());
                let read = data
                    .read(&mut self.buffer[..want])
                    .map_err(|source| data.read_error(source))?;
                let written = if whole {
                    file_at_end.write_all(&self.buffer[..read])
                } else {
                    file.write_all_at(&self.buffer[..read], at)
                };
                written.map_err(|source| DiskError::new("write", &self.dest.join(&item.path), source))?;
                at += read as u64;
            }
        }
        if !whole {
            file.set_len(map.real_size)
                .map_err(|source| DiskError::new("write", &self.dest.join(&item.path), source))?;
        }
        if map.real_size >= WRITEBACK_BYTES {
            start_writeback(file.as_fd());
        }
        Ok(())
    }

    fn write_hardlink(&mut self, item: &Item, target: &Path) -> Result<(), UnpackError> {
        let target_name_lossy = || target.to_string_lossy().into_owned();
        let missing = || EntryProblem::LinkMissing {
            target: target_name_lossy(),
        };
        let (Some(target_parent), Some(target_name)) = (target.parent(), target.file_name()) else {
            return Err(self.entry_error(
                item,
                EntryProblem::LinkToDirectory {
                    target: target_name_lossy(),
                },
            ));
        };
        let from = match self.tree.open_or_root(target_parent) {
            Ok(fd) => fd,
            Err(TreeError::System(Errno::NOENT)) => return Err(self.entry_error(item, missing())),
            Err(error) => return Err(self.tree_error("link", &item.path, error)),
        };
        let source = EntryLocation {
            parent: &from,
            name: target_name,
        };
        let existing = match stat(&source) {
            Ok(existing) if !is_whiteout(&existing) => existing,
            Ok(_) | Err(Errno::NOENT) => return Err(self.entry_error(item, missing())),
            Err(errno) => return Err(self.disk_error("link", &item.path, errno)),
        };
        if FileType::from_raw_mode(existing.st_mode) == FileType::Directory {
            return Err(self.entry_error(
                item,
                EntryProblem::LinkToDirectory {
                    target: target_name_lossy(),
                },
            ));
        }
        let (parent, name) = self.parent(&item.path)?;
        let location = EntryLocation {
            parent: &parent,
            name,
        };
        if stat(&location)
            .is_ok_and(|current| (current.st_dev, current.st_ino) == (existing.st_dev, existing.st_ino))
        {
            return Ok(());
        }
        self.replace(item, &location, || {
            rustix::fs::linkat(
                source.parent,
                source.name,
                location.parent,
                location.name,
                AtFlags::empty(),
            )
        })
    }

    /// Creates a symlink, device or FIFO.
    fn write_node(&mut self, item: &Item) -> Result<(), UnpackError> {
        if matches!(item.kind, ItemKind::Char(_) | ItemKind::Block(_)) && !can_create(FileType::BlockDevice) {
            return Ok(());
        }
        let (parent, name) = self.parent(&item.path)?;
        let location = EntryLocation {
            parent: &parent,
            name,
        };
        let mode = Mode::from_raw_mode(item.meta.mode);
        let make = |kind, device| rustix::fs::mknodat(location.parent, location.name, kind, mode, device);
        self.replace(item, &location, || match &item.kind {
            ItemKind::Symlink(target) => rustix::fs::symlinkat(target, location.parent, location.name),
            ItemKind::Char(device) => make(FileType::CharacterDevice, *device),
            ItemKind::Block(device) => make(FileType::BlockDevice, *device),
            _ => make(FileType::Fifo, 0),
        })?;
        let fail = |errno| DiskError::new("set the mode and time of", &self.dest.join(&item.path), errno);
        let (uid, gid) = owners(&item.meta);
        rustix::fs::chownat(&parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|errno| self.owner_error(item, errno))?;
        if !matches!(item.kind, ItemKind::Symlink(_)) {
            rustix::fs::chmodat(&parent, name, mode, AtFlags::empty()).map_err(fail)?;
        }
        rustix::fs::utimensat(&parent, name, &times(&item.meta), AtFlags::SYMLINK_NOFOLLOW).map_err(fail)?;
        Ok(())
    }

    /// Runs `make`, first removing any existing file of that name.
    fn replace<T>(
        &mut self,
        item: &Item,
        location: &EntryLocation<'_>,
        make: impl Fn() -> Result<T, Errno>,
    ) -> Result<T, UnpackError> {
        let created = match make() {
            Err(Errno::EXIST) => {
                let keeps = self.rules.is_some_and(|rules| rules.keep_kinds);
                let is_directory =
                    |stat: rustix::fs::Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
                if keeps && stat(location).is_ok_and(is_directory) {
                    return Err(self.entry_error(item, EntryProblem::ReplacesDirectory));
                }
                self.tree.invalidate_cache();
                remove_at(location.parent, location.name)
                    .map_err(|errno| self.disk_error("replace", &item.path, errno))?;
                make()
            }
            other => other,
        };
        created.map_err(|errno| self.disk_error("create", &item.path, errno))
    }

    fn owner_error(&self, item: &Item, errno: Errno) -> UnpackError {
        let uid = item.meta.uid;
        let gid = item.meta.gid;
        match errno {
            Errno::INVAL if is_rootless() => self.entry_error(item, EntryProblem::UnmappedOwner { uid, gid }),
            _ => self.disk_error("set the owner of", &item.path, errno),
        }
    }

    /// Sets the owner, mode and xattrs, in that order: `chown` clears set-ID bits and capabilities, and
    /// `chmod` modifies the ACL.
    fn set_metadata(&self, fd: &impl AsFd, item: &Item) -> Result<(), UnpackError> {
        let (uid, gid) = owners(&item.meta);
        rustix::fs::fchown(fd, uid, gid).map_err(|errno| self.owner_error(item, errno))?;
        rustix::fs::fchmod(fd, Mode::from_raw_mode(item.meta.mode))
            .map_err(|errno| self.disk_error("set the mode of", &item.path, errno))?;
        for (name, value) in &item.meta.xattrs {
            let name_text = || name.to_string_lossy().into_owned();
            match rustix::fs::fsetxattr(fd, name.as_c_str(), value, XattrFlags::empty()) {
                Ok(()) => {}
                Err(Errno::INVAL) => {
                    return Err(self.entry_error(item, EntryProblem::BadXattr { name: name_text() }));
                }
                // A volume's file system may not support xattrs. Copy the file without them.
                Err(Errno::OPNOTSUPP | Errno::PERM) if self.rules.is_some() => {}
                Err(Errno::OPNOTSUPP | Errno::PERM) => {
                    return Err(self.entry_error(item, EntryProblem::XattrUnsupported { name: name_text() }));
                }
                Err(errno) => return Err(self.disk_error("set an attribute of", &item.path, errno)),
            }
        }
        Ok(())
    }

    fn parent<'p>(&mut self, path: &'p Path) -> Result<(std::rc::Rc<OwnedFd>, &'p OsStr), UnpackError> {
        self.tree
            .open_parent(path)
            .map_err(|error| self.tree_error("create", path, error))
    }

    fn tree_error(&self, action: &'static str, path: &Path, error: TreeError) -> UnpackError {
        match error {
            TreeError::Entry(problem) => UnpackError::Entry {
                entry: path.to_string_lossy().into_owned(),
                problem,
            },
            TreeError::TooMany => UnpackError::TooManyEntries {
                limit: self.limits.entries,
            },
            TreeError::System(errno) => self.disk_error(action, path, errno),
        }
    }

    fn disk_error(&self, action: &'static str, path: &Path, errno: Errno) -> UnpackError {
        DiskError::new(action, &self.dest.join(path), errno).into()
    }

    #[expect(
        clippy::unused_self,
        reason = "a method for consistency with the other error constructors"
    )]
    fn entry_error(&self, item: &Item, problem: EntryProblem) -> UnpackError {
        UnpackError::Entry {
            entry: item.path.to_string_lossy().into_owned(),
            problem,
        }
    }
}

fn is_mount_point(error: &UnpackError) -> bool {
    match error {
        UnpackError::Disk(DiskError::Io { source, .. }) => {
            source.raw_os_error() == Some(Errno::BUSY.raw_os_error())
        }
        _ => false,
    }
}
