//! Finds the disks that a path depends on, and those of them that are not mounted any more.

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// File systems that hold data although their source is no device.
const DEVICELESS_DISKS: [&str; 5] = ["ceph", "cifs", "nfs", "nfs4", "zfs"];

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

    pub(super) fn is_root(&self) -> bool {
        self.point == "/"
    }

    /// Returns the mount point if `path` depends on it while nothing is mounted there. Any files at `path` are then
    /// those that the disk normally hides, such as the originals that were once copied to it.
    pub(super) fn unmounted_at(&self, path: &Path) -> Option<&String> {
        let has_moved = || {
            path.canonicalize()
                .is_ok_and(|path| !path.starts_with(&self.point))
        };
        (!is_mounted(&self.point) && !has_moved()).then_some(&self.point)
    }
}

pub(super) fn is_mounted(point: &str) -> bool {
    MountFacts::of(Path::new(point)).is_some_and(|found| found.point == point)
}

/// Returns the mount points of the disks inside `dir`, except those in `ignored`.
pub(super) fn disks_below(dir: &Path, ignored: &Path) -> BTreeSet<String> {
    let (Ok(dir), Ok(table)) = (dir.canonicalize(), std::fs::read("/proc/self/mountinfo")) else {
        return BTreeSet::new();
    };
    let is_below = |point: &Path| point != dir && point.starts_with(&dir) && !point.starts_with(ignored);
    let table = String::from_utf8_lossy(&table);
    let points = table.lines().filter_map(disk_mount_point);
    // A mount that a later one hides is still in the table.
    points
        .filter(|point| is_below(Path::new(point)) && is_mounted(point))
        .collect()
}

/// Returns the mount point in a line of `mountinfo`, if the line describes a writable disk or share.
fn disk_mount_point(line: &str) -> Option<String> {
    let (mount, file_system) = line.split_once(" - ")?;
    let (kind, source) = file_system.split_once(' ')?;
    let mut fields = mount.split(' ').skip(4);
    let point = fields.next()?;
    let options = fields.next()?;
    let is_disk = source.starts_with("/dev/") || DEVICELESS_DISKS.contains(&kind);
    (is_disk && options.starts_with("rw")).then(|| point.replace("\\040", " "))
}
