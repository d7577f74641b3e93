//! Gives implied directories, which a layer creates without listing them, the owner, mode and times from the
//! lower layers.
//!
//! Overlayfs shows a merged directory with the attributes of its topmost layer, so these must be copied.
//! Layers are unpacked in parallel, so this runs afterwards, once the stack is complete.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;

use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::open_directory;

/// Copies the attributes of each directory in `implied` from the topmost of `lowers` that has it.
pub(crate) fn inherit_implied_attributes(
    layer: &Path,
    implied: &[PathBuf],
    lowers: &[PathBuf],
) -> Result<(), DiskError> {
    if implied.is_empty() || lowers.is_empty() {
        return Ok(());
    }
    let opened = |path: &PathBuf| open_directory(rustix::fs::CWD, path).on("open", path);
    let root = open_directory(rustix::fs::CWD, layer).on("open", layer)?;
    let lowers: Vec<OwnedFd> = lowers.iter().map(opened).collect::<Result<_, _>>()?;
    for path in implied {
        // Skip a directory that a later entry replaced.
        let Ok(directory) = open_no_symlinks(&root, path) else {
            continue;
        };
        for lower in &lowers {
            match open_no_symlinks(lower, path) {
                Err(Errno::NOENT) => {}
                Err(_) => break,
                Ok(below) => {
                    copy_attributes(&below, &directory)
                        .on("set the owner, mode and time of", &layer.join(path))?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Copies owner, mode and times from one directory to another.
pub fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> Result<(), Errno> {
    let stat = rustix::fs::fstat(from)?;
    rustix::fs::fchown(
        to,
        Some(Uid::from_raw(stat.st_uid)),
        Some(Gid::from_raw(stat.st_gid)),
    )?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    let nanos = stat.st_mtime_nsec.try_into().unwrap_or(0);
    let time = Timespec {
        tv_sec: stat.st_mtime,
        tv_nsec: nanos,
    };
    rustix::fs::futimens(
        to,
        &Timestamps {
            last_access: time,
            last_modification: time,
        },
    )
}

/// Opens a directory without following any symlink.
fn open_no_symlinks(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    rustix::fs::openat2(
        root,
        path,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
    )
}
