//! Lists a tree with the metadata of its entries.

use super::{
    Attributes, Entry, Kind, NANOS_PER_SECOND, Phase, Root, Stamp, has_vanished, proc_path, read_xattr_bytes,
    xattr_names,
};
use crate::{
    error::{Error, Result},
    progress,
};
use rustix::{
    fs::{self, AtFlags, Dir, FileType, OFlags},
    io::Errno,
    time::{ClockId, clock_gettime},
};
use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

/// A second change within the resolution of a file system's timestamps leaves the ctime as it is. A file therefore
/// counts as changed until its ctime is this old.
const SETTLE_NANOS: i128 = 2 * NANOS_PER_SECOND;

/// The magic numbers of tmpfs, ramfs and hugetlbfs. They never write pages back, so stores through `mmap` do not
/// update the ctime.
const MEMORY_FILE_SYSTEMS: [i128; 3] = [0x0102_1994, 0x8584_58f6, 0x9584_58f6];

/// In a folder that is a mount point, this top-level directory holds a restore's staged and previous files.
const RESTORE_DIR: &str = ".shoal-restore";

/// Returns all entries, sorted by path. A directory therefore comes directly before its content.
///
/// `previous` is an earlier listing, from which the extended attributes of unchanged entries are taken.
pub(crate) fn scan(root: &Root, previous: &[Entry], phase: Phase) -> Result<Vec<Entry>> {
    let scanner = Scanner {
        root,
        previous,
        phase,
        settled_before: clock() - SETTLE_NANOS,
    };
    let top = Path::new("");
    let entry = scanner.entry(&root.fd, OsStr::new("."), top.to_owned());
    let entry = entry.map_err(|errno| root.error("read", top, errno))?;
    // A directory that has been removed would look empty.
    let entry = entry.filter(|entry| entry.links > 0);
    let mut pending = vec![entry.ok_or_else(|| root.error("read", top, Errno::NOENT))?];
    let mut entries = Vec::with_capacity(previous.len());
    while let Some(entry) = pending.pop() {
        if entry.kind == Kind::Directory {
            pending.extend(scanner.children(&entry.path)?.into_iter().rev());
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns the index of a path in a listing.
pub(crate) fn find(entries: &[Entry], path: &Path) -> Option<usize> {
    entries
        .binary_search_by(|entry| entry.path.as_path().cmp(path))
        .ok()
}

/// Returns the time of the clock from which the kernel takes a ctime, in nanoseconds since 1970.
pub(crate) fn clock() -> i128 {
    let now = clock_gettime(ClockId::Realtime);
    i128::from(now.tv_sec) * NANOS_PER_SECOND + i128::from(now.tv_nsec)
}

struct Scanner<'a> {
    root: &'a Root,
    previous: &'a [Entry],
    phase: Phase,
    settled_before: i128,
}

impl Scanner<'_> {
    fn children(&self, path: &Path) -> Result<Vec<Entry>> {
        progress::advance(0);
        let Some((dir, names, is_in_memory)) = self.unless_vanished(path, self.list(path))? else {
            return Ok(Vec::new());
        };
        let mut children = Vec::with_capacity(names.len());
        for name in names {
            let path = path.join(&name);
            if self.is_excluded(&dir, &name, &path) {
                continue;
            }
            let entry = self.entry(&dir, &name, path.clone());
            if let Some(mut entry) = self.unless_vanished(&path, entry)?.flatten() {
                entry.is_settled &= !is_in_memory;
                children.push(entry);
            }
        }
        Ok(children)
    }

    /// Decides by the name alone where possible, so that an excluded entry may be unreadable or vanish.
    fn is_excluded(&self, dir: &OwnedFd, name: &OsStr, path: &Path) -> bool {
        let excludes = &self.root.excludes;
        let text = path.to_string_lossy();
        let is_directory = || {
            let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW);
            stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
        };
        text == RESTORE_DIR
            || (excludes.matches(&text, true) && (excludes.matches(&text, false) || is_directory()))
    }

    /// Returns a directory, its sorted names, and whether its file system is in memory.
    fn list(&self, path: &Path) -> Result<(OwnedFd, Vec<OsString>, bool), Errno> {
        let dir = self.root.resolve(path, OFlags::DIRECTORY)?;
        let mut names = Vec::new();
        for child in Dir::read_from(&dir)? {
            let child = child?;
            let name = OsStr::from_bytes(child.file_name().to_bytes());
            if name != "." && name != ".." {
                names.push(name.to_owned());
            }
        }
        names.sort_unstable();
        names.dedup();
        let is_in_memory = MEMORY_FILE_SYSTEMS.contains(&fs::fstatfs(&dir)?.f_type.into());
        Ok((dir, names, is_in_memory))
    }

    /// Returns the entry `name` of `dir`, or `None` for a socket.
    fn entry(&self, dir: &OwnedFd, name: &OsStr, path: PathBuf) -> Result<Option<Entry>, Errno> {
        let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            FileType::Symlink => {
                let target = fs::readlinkat(dir, name, Vec::new())?;
                Kind::Symlink(OsStr::from_bytes(target.as_bytes()).to_owned())
            }
            FileType::Fifo => Kind::Fifo,
            FileType::BlockDevice => Kind::BlockDevice(stat.st_rdev),
            FileType::CharacterDevice => Kind::CharDevice(stat.st_rdev),
            FileType::Socket | FileType::Unknown => return Ok(None),
        };
        let stamp = Stamp::of(&stat);
        let xattrs = match find(self.previous, &path).map(|index| &self.previous[index]) {
            Some(old) if old.is_settled && old.stamp == stamp => old.attributes.xattrs.clone(),
            _ => read_xattrs(&proc_path(dir).join(name))?,
        };
        Ok(Some(Entry {
            path,
            kind,
            attributes: Attributes {
                mode: stat.st_mode & 0o7777,
                uid: stat.st_uid,
                gid: stat.st_gid,
                mtime: stamp.mtime,
                xattrs,
            },
            stamp,
            links: widen(stat.st_nlink),
            allocated: stat.st_blocks.unsigned_abs().saturating_mul(512),
            is_settled: stamp.ctime < self.settled_before,
        }))
    }

    fn unless_vanished<T>(&self, path: &Path, result: Result<T, Errno>) -> Result<Option<T>> {
        match (result, self.phase) {
            (Ok(value), _) => Ok(Some(value)),
            (Err(errno), _) if !has_vanished(errno) => Err(self.root.error("read", path, errno)),
            (Err(_), Phase::Live) => Ok(None),
            (Err(_), Phase::Quiesced) => Err(Error::NotQuiesced(self.root.join(path))),
        }
    }
}

fn read_xattrs(path: &Path) -> Result<BTreeMap<OsString, Vec<u8>>, Errno> {
    let mut xattrs = BTreeMap::new();
    for name in xattr_names(|buffer| fs::llistxattr(path, buffer))? {
        match read_xattr_bytes(|buffer| fs::lgetxattr(path, &name, buffer)) {
            Err(Errno::NODATA) => {}
            value => drop(xattrs.insert(name, value?)),
        }
    }
    Ok(xattrs)
}

/// Converts a field of `stat` whose width depends on the architecture.
fn widen(value: impl Into<u64>) -> u64 {
    value.into()
}
