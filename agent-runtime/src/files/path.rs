//! Parses user-supplied container paths and resolves them inside the container's root.
//!
//! As in Docker, a trailing symlink is not followed unless the path ends with a slash.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, OFlags, Stat, readlinkat, statat};
use rustix::io::Errno;
use shoal_images::content::disk::DiskError;
use shoal_images::unpack::open_in_root;

use super::{FilesError, PathStat};

/// Maximum number of symlinks followed per path. Matches the kernel's limit.
const MAX_LINKS: usize = 40;

/// A path relative to the container's root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerPath {
    /// Normalized: no leading slash and no `.` or `..` components.
    pub(crate) normalized: PathBuf,
    /// The path ends with a slash, so a trailing symlink is followed and must lead to a directory.
    has_trailing_slash: bool,
    /// The path ends with `/.`, so it names the directory's contents.
    pub(crate) is_contents: bool,
}

/// A resolved path: an open directory and the name of an entry in it.
#[derive(Debug)]
pub(crate) struct ResolvedPath {
    pub(crate) directory: OwnedFd,
    /// `.` for the directory itself.
    pub(crate) name: OsString,
    pub(crate) stat: Stat,
}

impl ContainerPath {
    pub(crate) fn parse(text: &str) -> Result<Self, FilesError> {
        if text.contains('\0') {
            return Err(FilesError::NulInPath);
        }
        let mut normalized = PathBuf::new();
        for part in text.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(normalized.pop()),
                name => normalized.push(name),
            }
        }
        let is_contents = text.trim_end_matches('/').rsplit('/').next() == Some(".");
        Ok(Self {
            has_trailing_slash: is_contents || text.ends_with('/') || normalized.as_os_str().is_empty(),
            normalized,
            is_contents,
        })
    }

    /// Returns the last path component, which Docker uses to name an archive's first entry.
    pub(crate) fn name(&self) -> String {
        match self.normalized.file_name() {
            _ if self.is_contents => ".".to_owned(),
            Some(name) => name.to_string_lossy().into_owned(),
            None => "/".to_owned(),
        }
    }

    /// Returns the absolute path for messages.
    pub(crate) fn display_path(&self) -> PathBuf {
        Path::new("/").join(&self.normalized)
    }

    /// Resolves the path inside `root`.
    pub(crate) fn locate(&self, root: &OwnedFd) -> Result<ResolvedPath, FilesError> {
        let failed = |errno| match errno {
            Errno::NOENT => FilesError::Missing {
                path: self.display_path(),
            },
            Errno::NOTDIR => FilesError::NotDirectory {
                path: self.display_path(),
            },
            errno => DiskError::new("open", &self.display_path(), errno).into(),
        };
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let (directory, name) = match (self.normalized.parent(), self.normalized.file_name()) {
            (Some(parent), Some(name)) if !self.has_trailing_slash => (parent, name),
            _ => (self.normalized.as_path(), OsStr::new(".")),
        };
        let directory = open_in_root(root, directory, flags).map_err(failed)?;
        let stat = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(failed)?;
        Ok(ResolvedPath {
            directory,
            name: name.to_owned(),
            stat,
        })
    }

    /// Returns the path's metadata.
    pub(crate) fn stat(&self, root: &OwnedFd) -> Result<PathStat, FilesError> {
        let stat = self.locate(root)?.stat;
        let is_link = FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
        let target = if is_link {
            Some(
                resolve_symlinks(root, &self.normalized)
                    .map_err(|errno| DiskError::new("read", &self.display_path(), errno))?,
            )
        } else {
            None
        };
        let seconds = u64::try_from(stat.st_mtime).unwrap_or(0);
        let modified = UNIX_EPOCH + Duration::new(seconds, u32::try_from(stat.st_mtime_nsec).unwrap_or(0));
        Ok(PathStat {
            name: self.name(),
            size: u64::try_from(stat.st_size).unwrap_or(0),
            mode: stat.st_mode,
            modified: SystemTime::max(modified, UNIX_EPOCH),
            link_target: target.map(|target| target.to_string_lossy().into_owned()),
        })
    }
}

/// Resolves all symlinks in `path` inside `root`. The trailing components do not have to exist.
fn resolve_symlinks(root: &OwnedFd, path: &Path) -> Result<PathBuf, Errno> {
    let mut resolved = PathBuf::new();
    let mut todo = parts_reversed(path);
    let mut links = 0;
    while let Some(name) = todo.pop() {
        if name == ".." {
            resolved.pop();
            continue;
        }
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let target =
            open_in_root(root, &resolved, flags).and_then(|parent| readlinkat(&parent, &name, Vec::new()));
        let Ok(target) = target else {
            // Not a symlink, or missing.
            resolved.push(name);
            continue;
        };
        links += 1;
        if links > MAX_LINKS {
            return Err(Errno::LOOP);
        }
        let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
        if target.is_absolute() {
            resolved = PathBuf::new();
        }
        todo.extend(parts_reversed(&target));
    }
    Ok(Path::new("/").join(resolved))
}

fn parts_reversed(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some(OsStr::from_bytes(b"..").to_owned()),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_images::content::tree::open_directory;
    use std::os::unix::fs::symlink;

    #[test]
    fn parses_paths_like_docker() {
        for (text, normalized, name, entered) in [
            ("/etc/passwd", "etc/passwd", "passwd", false),
            ("etc//./passwd", "etc/passwd", "passwd", false),
            ("/etc/", "etc", "etc", true),
            ("/etc/.", "etc", ".", true),
            ("/../../etc/../x", "x", "x", false),
            ("/", "", "/", true),
            ("", "", "/", true),
            (".", "", ".", true),
            ("./", "", ".", true),
            ("/etc/./", "etc", ".", true),
        ] {
            let path = ContainerPath::parse(text).unwrap();
            let found = (
                path.normalized.to_str().unwrap(),
                path.name(),
                path.has_trailing_slash,
            );
            assert_eq!(found, (normalized, name.to_owned(), entered), "{text:?}");
        }
        assert!(matches!(ContainerPath::parse("a\0b"), Err(FilesError::NulInPath)));
    }

    #[test]
    fn symlinks_resolve_inside_root() {
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("secret"), "x").unwrap();
        let inside = outside.path().join("root");
        std::fs::create_dir_all(inside.join("etc")).unwrap();
        std::fs::write(inside.join("etc/file"), "four").unwrap();
        for (name, target) in [
            ("up", "../../../../secret"),
            ("absolute", outside.path().join("secret").to_str().unwrap()),
            ("etc/there", "/etc/file"),
            ("dir", "etc"),
            ("loop", "loop"),
            ("gone", "/no/such"),
        ] {
            symlink(target, inside.join(name)).unwrap();
        }
        let root = open_directory(rustix::fs::CWD, inside.as_path()).unwrap();
        let describe = |text: &str| match ContainerPath::parse(text).and_then(|path| path.stat(&root)) {
            Ok(stat) => format!(
                "{} {} {}",
                stat.name,
                stat.size,
                stat.link_target.unwrap_or_default()
            ),
            Err(error) => error.to_string(),
        };
        let outside = outside.path().join("secret").display().to_string();
        for (text, expect) in [
            ("/etc/file", "file 4 ".to_owned()),
            ("/etc/there", "there 9 /etc/file".to_owned()),
            ("/dir/there", "there 9 /etc/file".to_owned()),
            ("/up", "up 18 /secret".to_owned()),
            ("/absolute", format!("absolute {} {outside}", outside.len())),
            ("/gone", "gone 8 /no/such".to_owned()),
            ("/loop", "cannot read /loop".to_owned()),
            ("/up/", "there is no /up in the container".to_owned()),
            ("/etc/file/", "/etc/file is not a directory".to_owned()),
            ("/etc/file/x", "/etc/file/x is not a directory".to_owned()),
            ("/nothing", "there is no /nothing in the container".to_owned()),
        ] {
            assert_eq!(describe(text), expect, "{text}");
        }
        assert!(describe("/dir/").starts_with("dir "));
    }
}
