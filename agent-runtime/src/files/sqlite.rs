//! Reads and copies the logs that SQLite keeps beside a database: the write-ahead log and the rollback journal.
//!
//! The database is never parsed beyond its header. No symlink is followed, because a container controls these names.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, XattrFlags, fgetxattr, fsetxattr, fstat, fsync, openat, renameat,
    statat, unlinkat,
};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};
use shoal_images::unpack::open_in_root;

use super::mounts::HostMount;

const HEADER: &[u8] = b"SQLite format 3\0";
/// The byte of the header which is `WAL_VERSION` if the database has a write-ahead log.
const WRITE_VERSION_OFFSET: usize = 18;
const WAL_VERSION: u8 = 2;
const LOG_SUFFIXES: [&str; 2] = ["-wal", "-journal"];
/// The extended attribute of a log with the SHA-256 of itself and of its database. A log without it is trusted, as in SQLite.
const MARK: &str = "user.shoal.database";

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// What a file is to SQLite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// It is too short to have a header, so it may become a database.
    Blank,
    Database {
        has_wal: bool,
    },
    Other,
}

/// A regular file, as the host or a container sees it.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    directory: OwnedFd,
    name: OsString,
    file: File,
}

impl DatabaseFile {
    /// Opens the source of a mount. Returns `None` unless it is a regular file that can be read.
    pub(crate) fn on_host(mount: &HostMount) -> io::Result<Option<Self>> {
        let opened = || match &mount.subpath {
            Some(subpath) => Self::in_root(&openat(CWD, &mount.source, DIRECTORY, Mode::empty())?, subpath),
            None if mount.source.is_file() => {
                let root = openat(CWD, "/", DIRECTORY, Mode::empty())?;
                Self::in_root(&root, &mount.source.canonicalize()?)
            }
            None => Ok(None),
        };
        match opened() {
            Err(error)
                if [io::ErrorKind::NotFound, io::ErrorKind::PermissionDenied].contains(&error.kind()) =>
            {
                Ok(None)
            }
            result => result,
        }
    }

    /// Opens a path below `root`. Returns `None` unless it is a regular file.
    pub(crate) fn in_root(root: &OwnedFd, path: &Path) -> io::Result<Option<Self>> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(None);
        };
        let directory = match open_in_root(root, parent, DIRECTORY) {
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            opened => opened?,
        };
        Ok(open_regular(&directory, name)?.map(|file| Self {
            directory,
            name: name.to_owned(),
            file,
        }))
    }

    pub(crate) fn content(&self) -> Content {
        let mut start = [0; WRITE_VERSION_OFFSET + 1];
        // A file in /proc has no length, and reading it can have effects.
        if self
            .file
            .metadata()
            .is_ok_and(|file| file.len() < HEADER.len() as u64)
        {
            Content::Blank
        } else if self.file.read_exact_at(&mut start, 0).is_ok() && start.starts_with(HEADER) {
            Content::Database {
                has_wal: start[WRITE_VERSION_OFFSET] == WAL_VERSION,
            }
        } else {
            Content::Other
        }
    }

    /// Returns whether a program has locked the file. With a write-ahead log, each open connection does so.
    pub(crate) fn is_in_use(&self) -> io::Result<bool> {
        let mut lock = libc::flock {
            l_type: libc::c_short::try_from(libc::F_WRLCK).map_err(io::Error::other)?,
            l_whence: 0,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        fcntl(&self.file, FcntlArg::F_OFD_GETLK(&mut lock))?;
        Ok(i32::from(lock.l_type) != libc::F_UNLCK)
    }

    /// Returns whether both have the same logs, as when the file's folder is mounted too.
    pub(crate) fn shares_logs_with(&self, other: &Self) -> io::Result<bool> {
        let [one, another] = [fstat(&self.directory)?, fstat(&other.directory)?];
        Ok(self.name == other.name && one.st_dev == another.st_dev && one.st_ino == another.st_ino)
    }

    pub(crate) fn has_logs(&self) -> io::Result<bool> {
        for suffix in LOG_SUFFIXES {
            if self.open_log(suffix)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies the logs durably. As in SQLite, they get the owner and mode of their database.
    pub(crate) fn copy_logs_to(&self, other: &Self) -> io::Result<()> {
        for suffix in LOG_SUFFIXES {
            if let Some(log) = self.open_log(suffix)? {
                other.write_log(suffix, log)?;
            }
        }
        Ok(())
    }

    /// Records in each log which content it continues, because SQLite would apply it to any file of this name.
    pub(crate) fn mark_logs(&self) -> io::Result<()> {
        for suffix in LOG_SUFFIXES {
            if let Some(log) = self.open_log(suffix)? {
                let mark = [digest(&log)?, digest(&self.file)?];
                if let Err(error) = fsetxattr(&log, MARK, mark.as_flattened(), XattrFlags::empty()) {
                    tracing::debug!(%error, "cannot mark the log of a database");
                }
            }
        }
        Ok(())
    }

    /// Renames each marked log whose database has been replaced, as by a copy from a backup. SQLite itself changes both.
    pub(crate) fn set_stale_logs_aside(&self) -> io::Result<()> {
        for suffix in LOG_SUFFIXES {
            let mut mark = [[0; 32]; 2];
            if let Some(log) = self.open_log(suffix)?
                && fgetxattr(&log, MARK, mark.as_flattened_mut()).is_ok()
                && mark[0] == digest(&log)?
                && mark[1] != digest(&self.file)?
                && !self.is_in_use()?
            {
                let [old, new] = ["", ".old"].map(|end| self.beside(&format!("{suffix}{end}")));
                renameat(&self.directory, old, &self.directory, new)?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove_logs(&self) -> io::Result<()> {
        for suffix in LOG_SUFFIXES {
            if self.open_log(suffix)?.is_some() {
                unlinkat(&self.directory, self.beside(suffix), AtFlags::empty())?;
                fsync(&self.directory)?;
            }
        }
        Ok(())
    }

    /// Opens a log. SQLite ignores an empty one.
    fn open_log(&self, suffix: &str) -> io::Result<Option<File>> {
        match open_regular(&self.directory, &self.beside(suffix))? {
            Some(log) if log.metadata()?.len() > 0 => Ok(Some(log)),
            Some(_) | None => Ok(None),
        }
    }

    fn write_log(&self, suffix: &str, mut content: impl Read) -> io::Result<()> {
        let temporary = self.beside(&format!("{suffix}.shoal"));
        match unlinkat(&self.directory, &temporary, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
        let flags = NO_LINK | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let mut log = File::from(openat(&self.directory, &temporary, flags, Mode::RUSR)?);
        io::copy(&mut content, &mut log)?;
        let database = self.file.metadata()?;
        log.set_permissions(PermissionsExt::from_mode(database.mode() & 0o666))?;
        // Some file systems have one owner for all files.
        if let Err(error) = fchown(&log, Some(database.uid()), Some(database.gid())) {
            tracing::debug!(%error, "cannot give a log the owner of its database");
        }
        log.sync_all()?;
        renameat(&self.directory, &temporary, &self.directory, self.beside(suffix))?;
        Ok(fsync(&self.directory)?)
    }

    fn beside(&self, suffix: &str) -> OsString {
        let mut name = self.name.clone();
        name.push(suffix);
        name
    }
}

fn digest(mut file: &File) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::new();
    file.rewind()?;
    io::copy(&mut file, &mut hasher)?;
    Ok(hasher.finalize().into())
}

/// Checks the type first, because opening a device has effects.
fn open_regular(directory: &OwnedFd, name: &OsStr) -> io::Result<Option<File>> {
    match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile => {
            Ok(Some(openat(directory, name, NO_LINK, Mode::empty())?.into()))
        }
        Ok(_) | Err(Errno::NOENT | Errno::NAMETOOLONG) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn open(path: &Path) -> Option<DatabaseFile> {
        let mount = HostMount {
            source: path.to_owned(),
            subpath: None,
            target: "/app.db".into(),
            read_only: false,
            is_recursive: true,
        };
        DatabaseFile::on_host(&mount).unwrap()
    }

    #[test]
    fn the_header_tells_a_database_from_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for (bytes, expected) in [
            ("", Content::Blank),
            ("\n", Content::Blank),
            (
                "SQLite format 3\0\x10\0\x01\x01",
                Content::Database { has_wal: false },
            ),
            (
                "SQLite format 3\0\x10\0\x02\x02",
                Content::Database { has_wal: true },
            ),
            ("worker_processes 1;\n", Content::Other),
        ] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(open(&path).unwrap().content(), expected, "{bytes:?}");
        }
        assert!(open(dir.path()).is_none());
        assert!(open(&dir.path().join("absent")).is_none());
    }

    #[test]
    fn logs_are_copied_with_the_mode_of_their_database_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["one", "one-wal", "other", "private"] {
            fs::write(path(name), name).unwrap();
        }
        fs::set_permissions(path("other"), PermissionsExt::from_mode(0o4760)).unwrap();
        for link in ["one-journal", "other-wal", "other-wal.shoal"] {
            std::os::unix::fs::symlink(path("private"), path(link)).unwrap();
        }
        let [one, other] = ["one", "other"].map(|name| open(&path(name)).unwrap());
        one.copy_logs_to(&other).unwrap();
        one.remove_logs().unwrap();
        assert_eq!(fs::read_to_string(path("other-wal")).unwrap(), "one-wal");
        assert_eq!(fs::metadata(path("other-wal")).unwrap().mode() & 0o7777, 0o660);
        assert_eq!(fs::read_to_string(path("private")).unwrap(), "private");
        assert!(!path("other-journal").exists() && !one.has_logs().unwrap());
    }
}
