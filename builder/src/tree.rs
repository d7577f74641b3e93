//! File access confined to a root directory: symlinks resolve as they would inside a container.
//!
//! The root is the build context or a mounted image.

use rustix::{
    fd::OwnedFd,
    fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid},
    io::Errno,
};
use shoal_agent_runtime::user::{Accounts, resolve};
use std::{
    ffi::{CString, OsStr},
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::Path,
};

/// The owner for new files, or `None` to keep the source's.
pub(crate) type Owner = Option<(Uid, Gid)>;

/// Returns a closure that formats an errno as a message about `path`.
pub(crate) fn file_error<'a>(
    action: &'a str,
    path: impl AsRef<Path> + 'a,
) -> impl FnOnce(Errno) -> String + 'a {
    move |errno| format!("cannot {action} /{}: {errno}", path.as_ref().display())
}

pub(crate) fn open_root(path: &Path) -> Result<OwnedFd, String> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
        .map_err(|errno| format!("cannot open {}: {errno}", path.display()))
}

/// Opens `path` within `root`. An empty path is the root itself.
pub(crate) fn open(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), how)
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

/// Creates the missing directories of an absolute path and opens the last one.
pub(crate) fn make_directories(root: &OwnedFd, path: &str, owner: Owner) -> Result<OwnedFd, String> {
    let mut current = std::path::PathBuf::new();
    let mut opened = open_directory(root, &current).map_err(file_error("open", ""))?;
    for name in path.split('/').filter(|name| !name.is_empty()) {
        current.push(name);
        opened = match open_directory(root, &current) {
            Err(Errno::NOENT) => {
                rustix::fs::mkdirat(&opened, name, Mode::from_raw_mode(0o755))
                    .map_err(file_error("make", &current))?;
                let created = open_directory(root, &current).map_err(file_error("open", &current))?;
                let (uid, gid) = owner.unwrap_or((Uid::ROOT, Gid::ROOT));
                rustix::fs::fchown(&created, Some(uid), Some(gid))
                    .map_err(file_error("set the owner of", &current))?;
                // Set the mode explicitly so that it does not depend on the umask.
                rustix::fs::fchmod(&created, Mode::from_raw_mode(0o755))
                    .map_err(file_error("set the mode of", &current))?;
                created
            }
            other => other.map_err(file_error("make the directory", &current))?,
        };
    }
    Ok(opened)
}

/// Resolves `--chown` or USER against the image's accounts. A single number is both the UID and the GID.
pub(crate) fn resolve_owner(root: &OwnedFd, text: &str) -> Result<Owner, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let (uid, gid) = match text.parse::<u32>() {
        Ok(number) => (number, number),
        Err(_name) => {
            let accounts = Accounts::from_directory(root.as_fd()).map_err(|error| error.to_string())?;
            let user = resolve(Some(text), &[], &accounts).map_err(|error| error.to_string())?;
            (user.uid, user.gid)
        }
    };
    // `chown` treats `u32::MAX` as "do not change".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(format!("{text} is not a valid user"));
    }
    Ok(Some((Uid::from_raw(uid), Gid::from_raw(gid))))
}

/// Returns the type and status of a directory entry without following symlinks.
pub(crate) fn stat_entry(directory: &OwnedFd, name: &CString) -> Result<(FileType, rustix::fs::Stat), Errno> {
    let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok((FileType::from_raw_mode(stat.st_mode), stat))
}
