//! Examines and marks the directory of a volume or data folder.
//!
//! The mark is an attribute in the `trusted` namespace, which only privileged processes can see, or in `user` on a rootless node. A directory has
//! one for each name under which it is data, so a renamed copy does not have the original's identity.

use super::entries::key;
use crate::data::host_paths::PathProbe;
use rustix::fs::XattrFlags;
use shoal_core::model::DataId;
use shoal_core::review::data::is_system_folder;
use shoal_images::rootless::{is_rootless, mark_prefix};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const LABEL_FILE: &str = "identity";

/// The number of directory entries that a search for files reads.
const MAX_SEARCHED: usize = 1000;

/// The content of a directory's attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) id: DataId,
    /// Random for each restored or adopted copy, so that the copy which it supersedes cannot return with a disk.
    pub(super) copy: u64,
}

/// A directory that should accept a mark and does not. No task may start on it.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot mark {} as data, so its loss would go unnoticed ({cause}); use a directory of your own on a file system with \
     extended attributes, or mount it read-only",
    dir.display()
)]
pub(crate) struct Unmarkable {
    dir: PathBuf,
    cause: io::Error,
}

/// Returns whether a folder of the host can hold an application's data.
pub(super) fn can_hold_data(path: &Path, probe: PathProbe) -> bool {
    !probe.in_memory && !is_system_folder(path)
}

pub(super) fn read_mark(dir: &Path, name: &str) -> Option<Mark> {
    let mut value = [0_u8; 64];
    let length = rustix::fs::getxattr(dir, attribute(name), &mut value[..]).ok()?;
    let (id, copy) = std::str::from_utf8(&value[..length]).ok()?.split_once(' ')?;
    Some(Mark {
        id: id.parse().ok()?,
        copy: copy.parse().ok()?,
    })
}

pub(super) fn write_mark(dir: &Path, name: &str, mark: &Mark) -> io::Result<()> {
    let dir = File::open(dir)?;
    rustix::fs::fsetxattr(
        &dir,
        attribute(name),
        format!("{} {}", mark.id, mark.copy).as_bytes(),
        XattrFlags::empty(),
    )?;
    dir.sync_all()
}

/// Marks a directory, and returns whether it has taken the mark. Fails with [`Unmarkable`] if it should have.
///
/// A host's folder may be on any file system. Without root, one that the user cannot write to holds no container's data.
pub(super) fn try_mark(dir: &Path, name: &str, mark: &Mark, is_folder: bool) -> io::Result<bool> {
    let Err(error) = write_mark(dir, name, mark) else {
        return Ok(true);
    };
    // A later start can try again.
    if matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    ) && !is_folder
    {
        return Err(error);
    }
    let is_excused = if is_rootless() {
        is_folder && rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_err()
    } else {
        is_folder || error.kind() == io::ErrorKind::Unsupported
    };
    if is_excused {
        tracing::warn!(path = %dir.display(), %error, "cannot mark a directory, so only its disk is checked");
        return Ok(false);
    }
    Err(io::Error::other(Unmarkable {
        dir: dir.to_owned(),
        cause: error,
    }))
}

/// Writes the identity to a marked file beside a plain volume's `_data`, for [`is_unmarked_copy`].
pub(super) fn write_label(data: &Path, name: &str, mark: &Mark) -> io::Result<()> {
    let label = data.with_file_name(LABEL_FILE);
    fs::write(&label, mark.id.as_str())?;
    write_mark(&label, name, mark)
}

/// Returns whether a whole plain volume was copied by a program that drops extended attributes, such as `rsync -a`.
pub(super) fn is_unmarked_copy(data: &Path, name: &str, id: &DataId) -> bool {
    let label = data.with_file_name(LABEL_FILE);
    fs::read_to_string(&label).is_ok_and(|text| text == id.as_str())
        && read_mark(&label, name)
            .or_else(|| read_mark(data, name))
            .is_none()
        && data.symlink_metadata().is_ok_and(|found| found.is_dir())
}

/// Returns whether the tree has anything but directories and placeholders such as `.gitkeep`.
pub(in crate::data) fn has_files(dir: &Path) -> bool {
    let mut pending: Vec<PathBuf> = vec![dir.to_owned()];
    let mut searched: usize = 0;
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            searched += 1;
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let is_placeholder = matches!(
                entry.file_name().to_str(),
                Some(".gitkeep" | ".gitignore" | ".keep")
            );
            if searched > MAX_SEARCHED || !(is_dir || is_placeholder) {
                return true;
            }
            pending.extend(is_dir.then(|| entry.path()));
        }
    }
    false
}

fn attribute(name: &str) -> String {
    format!("{}{}", mark_prefix(), key(name))
}
