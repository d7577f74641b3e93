//! Creates a tree from untrusted input: a backup, or the stream of another node.

use super::{
    Attributes, BLOCK_BYTES, Kind, MAX_SINGLE_SYNCS, NANOS_PER_SECOND, Root, blocks::is_zero, proc_path,
    xattr_names,
};
use crate::{
    error::{Error, FileContext as _, Result},
    space,
};
use rustix::{
    fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid},
    io::Errno,
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::File,
    io,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Until its attributes are set, only the owner may use a new entry.
const PRIVATE: Mode = Mode::RWXU;

/// The free space is checked again after this many bytes.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) root: Root,
    /// The entries that have changed since the last sync, up to one more than `MAX_SINGLE_SYNCS`.
    unsynced: Mutex<BTreeSet<PathBuf>>,
    written: AtomicU64,
}

impl Writer {
    /// Creates the top directory. It may already exist if it is empty.
    pub(crate) fn new(path: &Path) -> Result<Self> {
        let is_empty = || std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
        match fs::mkdir(path, PRIVATE) {
            Err(Errno::EXIST) if is_empty() => {}
            result => result.context("create the directory", path)?,
        }
        let root = Root::open(path)?;
        let parent = fs::openat(&root.fd, "..", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        parent.and_then(fs::fsync).context("sync the parent of", path)?;
        Ok(Self {
            root,
            unsynced: Mutex::default(),
            written: AtomicU64::new(0),
        })
    }

    /// Counts bytes that are about to be written, and fails before the disk is full. Tasks use up space meanwhile.
    pub(crate) fn claim_space(&self, bytes: u64) -> Result<()> {
        let before = self.written.fetch_add(bytes, Relaxed);
        if before / SPACE_CHECK_BYTES == (before + bytes) / SPACE_CHECK_BYTES {
            return Ok(());
        }
        space::require(&self.root.path, bytes)
    }

    /// Removes an incomplete tree, as far as possible.
    pub(crate) fn discard(self) {
        drop(std::fs::remove_dir_all(&self.root.path));
    }

    pub(crate) fn create(&self, path: &Path, kind: &Kind) -> Result<()> {
        self.attempt("create", path, || {
            let (dir, name) = self.parent(path)?;
            let node = |file_type, device| fs::mknodat(&dir, name, file_type, PRIVATE, device);
            let new_file = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            Ok(match kind {
                Kind::Directory => fs::mkdirat(&dir, name, PRIVATE),
                Kind::File => fs::openat(&dir, name, new_file, PRIVATE).map(drop),
                Kind::Symlink(target) => fs::symlinkat(target, &dir, name),
                Kind::Fifo => node(FileType::Fifo, 0),
                Kind::BlockDevice(device) => node(FileType::BlockDevice, *device),
                Kind::CharDevice(device) => node(FileType::CharacterDevice, *device),
            }?)
        })
    }

    /// Creates a hard link to `existing`.
    pub(crate) fn link(&self, existing: &Path, path: &Path) -> Result<()> {
        self.attempt("create the hard link", path, || {
            let (from_dir, from) = self.parent(existing)?;
            let (dir, name) = self.parent(path)?;
            Ok(fs::linkat(from_dir, from, dir, name, AtFlags::empty())?)
        })
    }

    pub(crate) fn rename(&self, old: &Path, path: &Path) -> Result<()> {
        self.attempt("rename a file to", path, || {
            let (from_dir, from) = self.parent(old)?;
            let (dir, name) = self.parent(path)?;
            Ok(fs::renameat(from_dir, from, dir, name)?)
        })
    }

    /// Removes an entry. A directory must be empty.
    pub(crate) fn remove(&self, path: &Path) -> Result<()> {
        let removed = self.parent(path).and_then(|(dir, name)| {
            Ok(match fs::unlinkat(&dir, name, AtFlags::empty()) {
                Err(Errno::ISDIR) => fs::unlinkat(&dir, name, AtFlags::REMOVEDIR),
                result => result,
            }?)
        });
        removed.map_err(|error| self.root.error("remove", path, error))
    }

    /// Opens a regular file and passes it to `write`.
    pub(crate) fn write(&self, path: &Path, write: impl FnOnce(&File) -> io::Result<()>) -> Result<()> {
        self.attempt("write", path, || {
            write(&self.root.open_file(path, OFlags::WRONLY)?.0)
        })
    }

    /// Starts writing a file to disk, which shortens `sync`. Its clean pages leave the cache, instead of those of services.
    pub(crate) fn start_writeback(&self, path: &Path) -> Result<()> {
        self.write(path, |file| Ok(fs::fadvise(file, 0, None, fs::Advice::DontNeed)?))
    }

    /// Writes to a part of a file that is still a hole, and keeps the hole where a block is all zeros.
    pub(crate) fn fill(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        for (offset, block) in (offset..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
            if !is_zero(block) {
                file.write_all_at(block, offset)?;
            }
        }
        Ok(())
    }

    /// Sets the attributes of an entry whose content is complete. Writing would reset some of them.
    pub(crate) fn set_attributes(&self, path: &Path, attributes: &Attributes) -> Result<()> {
        let handle = self.attempt("open", path, || Ok(self.root.resolve(path, OFlags::PATH)?))?;
        // Changing the owner clears the setuid bit and the capabilities, so it comes first.
        self.attempt("set the owner of", path, || set_owner(&handle, attributes))?;
        self.attempt("set the extended attributes of", path, || {
            set_xattrs(&proc_path(&handle), attributes)
        })?;
        self.attempt("set the mode of", path, || set_mode(&handle, attributes.mode))?;
        self.attempt("set the time of", path, || {
            set_time(&proc_path(&handle), attributes.mtime)
        })
    }

    /// Makes all changes durable.
    pub(crate) fn sync(&self) -> Result<()> {
        let paths = std::mem::take(&mut *self.unsynced.lock().unwrap_or_else(PoisonError::into_inner));
        let mut needs_full_sync = paths.len() > MAX_SINGLE_SYNCS;
        for path in paths
            .iter()
            .take(if needs_full_sync { 0 } else { MAX_SINGLE_SYNCS })
        {
            let file = self
                .root
                .open_file(path, OFlags::RDONLY)
                .map(|(file, _)| file.into());
            match file.or_else(|_| self.root.resolve(path, OFlags::DIRECTORY)) {
                Ok(fd) => fs::fsync(fd).map_err(|errno| self.root.error("write", path, errno))?,
                Err(Errno::NOENT) => {}
                // Symlinks and devices cannot be synced by themselves.
                Err(_) => needs_full_sync = true,
            }
        }
        if needs_full_sync {
            fs::syncfs(&self.root.fd).context("write", &self.root.path)?;
        }
        Ok(())
    }

    fn attempt<T>(
        &self,
        action: &'static str,
        path: &Path,
        work: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, Error> {
        self.mark_unsynced(path);
        work().map_err(|error| self.root.error(action, path, error))
    }

    /// Opens the directory of an entry that is about to be added or removed, and returns the entry's name in it.
    fn parent<'a>(&self, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        self.mark_unsynced(parent);
        Ok((self.root.resolve(parent, OFlags::PATH | OFlags::DIRECTORY)?, name))
    }

    fn mark_unsynced(&self, path: &Path) {
        let mut paths = self.unsynced.lock().unwrap_or_else(PoisonError::into_inner);
        if paths.len() <= MAX_SINGLE_SYNCS && !paths.contains(path) {
            paths.insert(path.to_owned());
        }
    }
}

fn set_owner(handle: &OwnedFd, attributes: &Attributes) -> io::Result<()> {
    let Attributes { uid, gid, .. } = *attributes;
    // The kernel reads this id as "leave unchanged".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(Errno::INVAL.into());
    }
    let user = Uid::from_raw(uid);
    let group = Gid::from_raw(gid);
    fs::chownat(handle, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
    // Some network file systems report success and change nothing.
    let stat = fs::fstat(handle)?;
    if (stat.st_uid, stat.st_gid) != (uid, gid) {
        let found = format!("expected {uid}:{gid}, found {}:{}", stat.st_uid, stat.st_gid);
        return Err(io::Error::other(found));
    }
    Ok(())
}

fn set_xattrs(path: &Path, attributes: &Attributes) -> io::Result<()> {
    for name in xattr_names(|buffer| fs::listxattr(path, buffer))? {
        // The `system` namespace has the ACLs that a new entry inherits, but also attributes that cannot be removed.
        let is_fixed = name
            .to_str()
            .is_some_and(|name| name.starts_with("system.") && !name.contains("posix_acl"));
        if !is_fixed && !attributes.xattrs.contains_key(&name) {
            fs::removexattr(path, &name)?;
        }
    }
    for (name, value) in &attributes.xattrs {
        fs::setxattr(path, name, value, fs::XattrFlags::empty())?;
    }
    Ok(())
}

fn set_mode(handle: &OwnedFd, mode: u32) -> io::Result<()> {
    if FileType::from_raw_mode(fs::fstat(handle)?.st_mode) == FileType::Symlink {
        return Ok(());
    }
    fs::chmod(proc_path(handle), Mode::from_raw_mode(mode & 0o7777))?;
    match fs::fstat(handle)?.st_mode & 0o7777 {
        found if found == mode => Ok(()),
        found => Err(io::Error::other(format!("expected {mode:o}, found {found:o}"))),
    }
}

fn set_time(path: &Path, nanos: i128) -> io::Result<()> {
    let time = Timespec {
        tv_sec: nanos
            .div_euclid(NANOS_PER_SECOND)
            .try_into()
            .map_err(io::Error::other)?,
        tv_nsec: nanos
            .rem_euclid(NANOS_PER_SECOND)
            .try_into()
            .map_err(io::Error::other)?,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(fs::utimensat(CWD, path, &times, AtFlags::empty())?)
}
