//! File access confined to a root directory: symlinks resolve as they would inside a container.
//!
//! The root is the build context or a mounted image.

use rustix::{
    fd::OwnedFd,
    fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid},
    io::Errno,
};
use shoal_agent_runtime::user::{self, Accounts};
use shoal_images::unpack::open_in_root;
use std::{
    ffi::{CString, OsStr, OsString},
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::{Component, Path, PathBuf},
};

/// Maximum directory nesting. Deeper trees are rejected.
const MAX_DEPTH: usize = 200;

/// Maximum number of symlinks followed for one path, as in the kernel.
const MAX_LINKS: usize = 40;

/// The owner for new files, or `None` to keep the source's.
pub(crate) type Owner = Option<(Uid, Gid)>;

/// Returns a closure that formats an errno as a message about `path`.
pub(crate) fn file_error<'a>(
    action: &'a str,
    path: impl AsRef<Path> + 'a,
) -> impl FnOnce(Errno) -> String + 'a {
    move |errno| format!("cannot {action} {}: {errno}", Path::new("/").join(path).display())
}

pub(crate) fn open_root(path: &Path) -> Result<OwnedFd, String> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
        .map_err(|errno| format!("cannot open {}: {errno}", path.display()))
}

/// Opens `path` within `root`. An empty path is the root itself.
pub(crate) fn open(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    open_in_root(root, path, flags | OFlags::CLOEXEC)
}

/// Resolves the symlinks in `path` within `root`, including dangling ones. Trailing components need not exist.
/// The result has no leading slash.
pub(crate) fn resolve(root: &OwnedFd, path: &Path) -> Result<PathBuf, String> {
    let reversed = |path: &Path| -> Vec<OsString> {
        let parts = path.components().rev();
        let parts = parts.filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
        parts.map(|part| part.as_os_str().to_owned()).collect()
    };
    let mut pending = reversed(path);
    let mut resolved = PathBuf::new();
    let mut links = 0;
    while let Some(name) = pending.pop() {
        if name == ".." {
            resolved.pop();
            continue;
        }
        let next = resolved.join(name);
        let entry = open(root, &next, OFlags::PATH | OFlags::NOFOLLOW);
        let Ok(link) = entry.and_then(|entry| rustix::fs::readlinkat(entry, "", Vec::new())) else {
            resolved = next;
            continue;
        };
        links += 1;
        if links > MAX_LINKS {
            return Err(file_error("resolve", path)(Errno::LOOP));
        }
        let link = Path::new(as_os_str(&link));
        if link.is_absolute() {
            resolved.clear();
        }
        pending.extend(reversed(link));
    }
    Ok(resolved)
}

/// Opens the parent of a resolved path and returns the last component. The root is its own parent.
pub(crate) fn open_parent<'p>(root: &OwnedFd, path: &'p Path) -> Result<(OwnedFd, &'p OsStr), String> {
    let parent = open_directory(root, path.parent().unwrap_or(path)).map_err(file_error("open", path))?;
    Ok((parent, path.file_name().unwrap_or(OsStr::new("."))))
}

/// Opens an entry of `directory` for reading, without following a symlink.
pub(crate) fn open_entry(directory: &OwnedFd, name: &OsStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(directory, name, flags, Mode::empty())
}

pub(crate) fn open_directory(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    open(root, path, OFlags::RDONLY | OFlags::DIRECTORY)
}

/// Lists a directory, sorted.
pub(crate) fn list_names(directory: &OwnedFd) -> Result<Vec<CString>, Errno> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.to_bytes(), b"." | b"..") {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

pub(crate) fn as_os_str(name: &CString) -> &OsStr {
    OsStr::from_bytes(name.to_bytes())
}

/// Creates the missing directories of a resolved path and opens the last one.
pub(crate) fn make_directories(root: &OwnedFd, path: &Path, owner: Owner) -> Result<OwnedFd, String> {
    let mut current = PathBuf::new();
    let mut opened = open_directory(root, &current).map_err(file_error("open", ""))?;
    for name in path {
        current.push(name);
        let next = match open_entry(&opened, name, OFlags::DIRECTORY) {
            Err(Errno::NOENT) => make_directory(&opened, name, owner),
            other => other,
        };
        opened = next.map_err(file_error("make the directory", &current))?;
    }
    Ok(opened)
}

fn make_directory(parent: &OwnedFd, name: &OsStr, owner: Owner) -> Result<OwnedFd, Errno> {
    rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))?;
    let created = open_entry(parent, name, OFlags::DIRECTORY)?;
    if let Some((uid, gid)) = owner {
        rustix::fs::fchown(&created, Some(uid), Some(gid))?;
    }
    // Override the umask, but keep a set-group-ID bit that was inherited from the parent.
    let mode = rustix::fs::fstat(&created)?.st_mode & 0o2000 | 0o755;
    rustix::fs::fchmod(&created, Mode::from_raw_mode(mode))?;
    Ok(created)
}

/// Resolves `--chown` or USER against the image's accounts. A single number is both the UID and the GID.
///
/// As in BuildKit, an unknown user is root, and an unknown group is the user's. The second value is then a
/// warning.
pub(crate) fn resolve_owner(root: &OwnedFd, text: &str) -> Result<(Owner, Option<String>), String> {
    if text.is_empty() {
        return Ok((None, None));
    }
    let accounts = || Accounts::from_directory(root.as_fd()).map_err(|error| error.to_string());
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let found_user = match (user, user.parse::<u32>()) {
        (_, Ok(number)) => Some((number, number)),
        ("" | "root", _) => Some((0, 0)),
        _ => user::resolve(Some(user), &[], &accounts()?)
            .ok()
            .map(|found| (found.uid, found.gid)),
    };
    let (uid, user_gid) = found_user.unwrap_or((0, 0));
    let found_group = match (group, group.parse::<u32>()) {
        (_, Ok(number)) => Some(number),
        ("", _) if !text.ends_with(':') => Some(user_gid),
        ("" | "root", _) => Some(0),
        _ => user::resolve(Some(&format!("0:{group}")), &[], &accounts()?)
            .ok()
            .map(|found| found.gid),
    };
    let gid = found_group.unwrap_or(user_gid);
    // `chown` treats `u32::MAX` as "do not change".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(format!("{text} is not a valid user"));
    }
    let warning = (found_user.is_none() || found_group.is_none())
        .then(|| format!("warning: the image has no user or group {text}; the owner is {uid}:{gid}"));
    Ok((Some((Uid::from_raw(uid), Gid::from_raw(gid))), warning))
}

/// Returns the type and status of a directory entry without following symlinks.
pub(crate) fn stat_entry(directory: &OwnedFd, name: &OsStr) -> Result<(FileType, rustix::fs::Stat), Errno> {
    let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok((FileType::from_raw_mode(stat.st_mode), stat))
}

/// Fails if `path` is nested too deeply to be walked recursively.
pub(crate) fn check_depth(path: &Path) -> Result<(), String> {
    match path.iter().nth(MAX_DEPTH) {
        None => Ok(()),
        Some(_) => Err(format!(
            "{} is nested more than {MAX_DEPTH} directories deep",
            path.display()
        )),
    }
}
