//! Examines and marks the directory of a volume or data folder.
//!
//! The mark is an attribute in the `trusted` namespace, which only privileged processes can see. A directory has
//! one for each name under which it is data, so a renamed copy does not have the original's identity.

use super::entries::key;
use crate::host_paths::PathProbe;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, XattrFlags};
use serde::{Deserialize, Serialize};
use shoal_core::model::DataId;
use shoal_core::volumes::warnings::is_system_folder;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const LABEL_FILE: &str = "identity";

/// The number of directory entries that a search for files reads.
const MAX_SEARCHED: usize = 1000;

/// The mount that contains a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MountFacts {
    point: String,
    /// Some file systems get another id with each mount.
    file_system: u64,
    root_inode: u64,
}

impl MountFacts {
    pub(super) fn of(dir: &Path) -> Option<Self> {
        dir.canonicalize().ok()?.ancestors().find_map(|point| {
            let stat = rustix::fs::statx(CWD, point, AtFlags::empty(), StatxFlags::INO).ok()?;
            let is_root =
                stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) || point.parent().is_none();
            is_root.then(|| Self {
                point: point.display().to_string(),
                file_system: rustix::fs::statvfs(point).map_or(0, |found| found.f_fsid),
                root_inode: stat.stx_ino,
            })
        })
    }

    /// Returns whether `dir` is below this mount's point while nothing is mounted there. Any files in it are then
    /// those that the disk normally hides, such as the originals that were once copied to it.
    pub(super) fn is_unmounted_at(&self, dir: &Path) -> bool {
        dir.canonicalize().is_ok_and(|dir| dir.starts_with(&self.point))
            && Self::of(dir).is_some_and(|now| now.point.len() < self.point.len())
    }
}

/// Returns whether a folder of the host can hold an application's data.
pub(super) fn can_hold_data(path: &Path, probe: PathProbe) -> bool {
    !probe.in_memory && !is_system_folder(path)
}

pub(super) fn read_mark(dir: &Path, name: &str) -> Option<DataId> {
    let mut value = [0_u8; 64];
    let length = rustix::fs::getxattr(dir, attribute(name), &mut value[..]).ok()?;
    std::str::from_utf8(&value[..length]).ok()?.parse().ok()
}

pub(super) fn write_mark(dir: &Path, name: &str, id: &DataId) -> io::Result<()> {
    let dir = File::open(dir)?;
    rustix::fs::fsetxattr(&dir, attribute(name), id.as_str().as_bytes(), XattrFlags::empty())?;
    dir.sync_all()
}

/// Writes the identity to a marked file beside a plain volume's `_data`, for [`is_unmarked_copy`].
pub(super) fn write_label(data: &Path, name: &str, id: &DataId) -> io::Result<()> {
    let label = data.with_file_name(LABEL_FILE);
    fs::write(&label, id.as_str())?;
    write_mark(&label, name, id)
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
pub(super) fn has_files(dir: &Path) -> bool {
    let (mut pending, mut searched): (Vec<PathBuf>, usize) = (vec![dir.to_owned()], 0);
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
    format!("trusted.shoal.{}", key(name))
}
