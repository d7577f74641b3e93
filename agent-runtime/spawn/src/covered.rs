//! Unmounts all mounts of one file system type from our mount namespace, including those covered by other
//! mounts.
//!
//! A host that is itself in a namespace may have `/sys` mounted over `/sys`. The cgroup mounts of the lower
//! one are unreachable by path, but `libcontainer` still finds them in the mount table. Must be called in a
//! private mount namespace.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};

use crate::failure::{Context, Failure};

/// A line of the mount table.
#[derive(Debug, PartialEq, Eq)]
struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    mount_point: PathBuf,
    fs_type: &'a str,
}

/// Unmounts all mounts of `fs_type`. A covering mount is detached temporarily and then restored.
pub(crate) fn unmount_all(fs_type: &str) -> Result<(), Failure> {
    loop {
        let table = fs::read_to_string("/proc/self/mountinfo").context("reading the mounts")?;
        let mounts = parse(&table);
        let matching = mounts.iter().filter(|mount| mount.fs_type == fs_type);
        // Unmount the uncovered mounts first, so that none of them is restored along with a covering mount.
        let Some((mount, cover)) = matching
            .map(|mount| (mount, find_cover(mount, &mounts)))
            .min_by_key(|(_, cover)| cover.is_some())
        else {
            return Ok(());
        };
        let Some(cover) = cover else {
            let path = mount.mount_point.display();
            unmount(&mount.mount_point, UnmountFlags::DETACH).context(format_args!("unmounting {path}"))?;
            continue;
        };
        let action = format!("detaching {}, which covers a mount", cover.display());
        let flags =
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let detached = open_tree(CWD, cover, flags).context(&action)?;
        unmount(cover, UnmountFlags::DETACH).context(&action)?;
        unmount_all(fs_type)?;
        move_mount(&detached, "", CWD, cover, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).context(&action)?;
    }
}

/// Returns the mount point of the outermost mount that hides `hidden` or one of its ancestors.
fn find_cover<'a>(hidden: &'a Mount<'a>, mounts: &'a [Mount<'a>]) -> Option<&'a Path> {
    let mut cover = None;
    let mut current = hidden;
    let mut child = None::<&Mount<'_>>;
    loop {
        let path = child.map_or(&hidden.mount_point, |mount| &mount.mount_point);
        let hides = |mount: &&Mount<'_>| {
            mount.parent == current.id
                && child.is_none_or(|child| child.id != mount.id)
                && path.starts_with(&mount.mount_point)
        };
        if let Some(matching) = mounts.iter().find(hides) {
            cover = Some(matching.mount_point.as_path());
        }
        // The parent of the namespace's root mount is not in the table.
        let Some(outer) = mounts.iter().find(|mount| mount.id == current.parent) else {
            return cover;
        };
        child = Some(current);
        current = outer;
    }
}

/// Parses proc_pid_mountinfo(5) lines: ID, parent ID, device, root, mount point, options, optional fields, a
/// hyphen, type.
fn parse(table: &str) -> Vec<Mount<'_>> {
    let mounts = table.lines().filter_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut fields = before.split(' ');
        Some(Mount {
            id: fields.next()?,
            parent: fields.next()?,
            mount_point: unescape(fields.nth(2)?),
            fs_type: after.split(' ').next()?,
        })
    });
    mounts.collect()
}

/// Decodes the octal escapes that the kernel uses for space, tab, newline and backslash.
fn unescape(text: &str) -> PathBuf {
    let plain = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let replaced = plain.iter().fold(text.to_owned(), |text, (code, character)| {
        text.replace(code, character)
    });
    PathBuf::from(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_outermost_cover() {
        let table = "1 0 8:1 / / rw - ext4 disk rw\n\
            2 1 0:2 / /sys rw shared:1 - sysfs sysfs rw\n\
            3 2 0:3 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
            4 3 0:4 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
            5 1 0:3 / /mnt/two\\040words rw - tmpfs tmpfs rw\n\
            6 5 0:4 / /mnt/two\\040words/memory rw - cgroup cgroup rw,memory\n";
        let check = |extra: &str, id: &str, expect: Option<&str>| {
            let table = format!("{table}{extra}");
            let mounts = parse(&table);
            let hidden = mounts.iter().find(|mount| mount.id == id).unwrap();
            assert_eq!(find_cover(hidden, &mounts), expect.map(Path::new), "{id} {extra}");
        };
        check("", "4", None);
        check("", "6", None);
        assert_eq!(parse(table)[4].mount_point, Path::new("/mnt/two words"));
        let second = "7 2 0:7 / /sys rw - sysfs sysfs rw\n8 7 0:4 / /sys/fs/cgroup rw - cgroup cgroup rw\n";
        check(second, "4", Some("/sys"));
        check(second, "8", None);
        check(second, "6", None);
        check("7 2 0:7 / /sys/fs rw - tmpfs tmpfs rw\n", "4", Some("/sys/fs"));
        check(
            "7 4 0:7 / /sys/fs/cgroup/memory rw - tmpfs tmpfs rw\n",
            "4",
            Some("/sys/fs/cgroup/memory"),
        );
        let both =
            "7 4 0:7 / /sys/fs/cgroup/memory rw - tmpfs tmpfs rw\n8 1 0:8 / /mnt rw - tmpfs tmpfs rw\n";
        check(both, "6", Some("/mnt"));
    }
}
