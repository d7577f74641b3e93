//! Where a container's mounts go: symbolic links of the image on the way to a mount point, followed inside its root.
//!
//! `libcontainer` makes mount points that are missing, but refuses a link that leads to nothing, which is what
//! `/etc/resolv.conf` is in many images. So it is given paths without links. Called after the root file system is
//! mounted; reads links only, and none outside the container's root and the sources of its mounts.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use oci_spec::runtime::{Mount, Spec};
use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, openat2, readlinkat};
use rustix::io::Errno;
use shoal_run_dir::layout;

use crate::failure::{Doing, Failure};
use crate::rootfs::open_path;

/// Links followed for one path: the kernel's own limit.
const MAX_LINKS: usize = 40;

/// The container's files as its mounts make them.
#[derive(Debug)]
pub(crate) struct Tree {
    /// Each file system with its mount point, in the order of mounting; no directory for one that starts empty.
    mounted: Vec<(PathBuf, Option<OwnedFd>)>,
}

/// Replaces every mount point in `libcontainer`'s configuration with the path that its links lead to; true if any had one.
pub(crate) fn follow_links(config: &mut Spec) -> Result<bool, Failure> {
    let mut tree = Tree::of_image()?;
    let mut changed = false;
    let mut read_only = Vec::new();
    for mount in config.mounts_mut().iter_mut().flatten() {
        let named = mount.destination().clone();
        let target = tree
            .follow(&named)
            .doing(format_args!("following the links to {}", named.display()))?;
        tree.check_mount_point(&target, &read_only)?;
        read_only.retain(|place| *place != target);
        if mount.options().iter().flatten().any(|option| option == "rro") {
            read_only.push(target.clone());
        }
        changed |= keep_mode(mount, tree.mode(&target));
        let is_bind = mount.typ().as_deref() == Some("bind");
        let source = mount.source().as_ref().filter(|_| is_bind);
        tree.mounted.push((
            target.clone(),
            // Nothing lies below a file.
            source.and_then(|source| open_path(source).ok()),
        ));
        if target != named {
            mount.set_destination(target);
            changed = true;
        }
    }
    Ok(changed)
}

/// As runc has it, a tmpfs has the permissions of the folder that it covers, unless its own are said.
fn keep_mode(mount: &mut Mount, covered: Option<u32>) -> bool {
    let mut options = mount.options().clone().unwrap_or_default();
    let is_said = options.iter().any(|option| option.starts_with("mode="));
    let Some(mode) = covered.filter(|_| mount.typ().as_deref() == Some("tmpfs") && !is_said) else {
        return false;
    };
    options.push(format!("mode={mode:o}"));
    mount.set_options(Some(options));
    true
}

impl Tree {
    /// The root file system before anything else is mounted.
    pub(crate) fn of_image() -> Result<Self, Failure> {
        let root = open_path(Path::new(layout::ROOTFS)).doing("opening the root file system")?;
        Ok(Self {
            mounted: vec![(PathBuf::from("/"), Some(root))],
        })
    }

    /// The path without links that a path stands for; its last parts need not exist.
    pub(crate) fn follow(&self, path: &Path) -> Result<PathBuf, Errno> {
        let mut followed = PathBuf::from("/");
        let mut rest = parts_reversed(path);
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if part == ".." {
                followed.pop();
                continue;
            }
            let next = followed.join(part);
            let Some(link) = self.link(&next) else {
                followed = next;
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP);
            }
            if link.is_absolute() {
                followed = PathBuf::from("/");
            }
            rest.extend(parts_reversed(&link));
        }
        Ok(followed)
    }

    /// Fails if a mount point is missing and would have to be created in a read-only mount.
    fn check_mount_point(&self, target: &Path, read_only: &[PathBuf]) -> Result<(), Failure> {
        let mut newest_first = self.mounted.iter().rev();
        match newest_first.find(|(place, _)| target.starts_with(place)) {
            Some((place, Some(_)))
                if place != target && read_only.contains(place) && self.open(target).is_none() =>
            {
                Err(Failure::runtime(format_args!(
                    "the mount point {} does not exist, and {} is mounted read-only: create it in that mount's source",
                    target.display(),
                    place.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// The permissions of what is there. The path has no links.
    fn mode(&self, path: &Path) -> Option<u32> {
        let found = fstat(self.open(path)?).ok()?;
        Some(found.st_mode & 0o7777)
    }

    /// What a path contains if it is a link. Its parents are none.
    fn link(&self, path: &Path) -> Option<PathBuf> {
        // What is no link says so when it is read as one.
        let text = readlinkat(self.open(path)?, "", Vec::new()).ok()?;
        Some(PathBuf::from(OsString::from_vec(text.into_bytes())))
    }

    fn open(&self, path: &Path) -> Option<OwnedFd> {
        let mut newest_first = self.mounted.iter().rev();
        let (place, directory) = newest_first.find(|(place, _)| path.starts_with(place))?;
        let inside = path.strip_prefix(place).ok()?;
        let found = openat2(
            directory.as_ref()?,
            inside,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS,
        );
        found.ok()
    }
}

/// Names and `..`, the last first.
fn parts_reversed(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_inside_the_root_whether_they_lead_anywhere_or_not() {
        let (image, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir(image.path().join("etc")).unwrap();
        fs::create_dir(image.path().join("run")).unwrap();
        for (link, target) in [
            ("etc/resolv.conf", "../run/systemd/resolve/stub-resolv.conf"),
            ("etc/hosts", "/../../srv/./hosts"),
            ("etc/loop", "loop"),
            ("var", "/etc"),
            ("run/hidden", "/etc"),
        ] {
            symlink(target, image.path().join(link)).unwrap();
        }
        symlink("/run/inside", volume.path().join("link")).unwrap();
        let mut tree = Tree {
            mounted: vec![("/".into(), open_path(image.path()).ok())],
        };
        let check = |tree: &Tree, path: &str, expect: Result<&str, Errno>| {
            let followed = tree.follow(Path::new(path));
            assert_eq!(followed, expect.map(PathBuf::from), "{path}");
        };
        let resolv_conf = Ok("/run/systemd/resolve/stub-resolv.conf");
        check(&tree, "/etc/resolv.conf", resolv_conf);
        check(&tree, "/var/resolv.conf", resolv_conf);
        check(&tree, "/var/hosts", Ok("/srv/hosts"));
        check(&tree, "/new/folder", Ok("/new/folder"));
        check(&tree, "/run/hidden/x", Ok("/etc/x"));
        check(&tree, "/etc/loop", Err(Errno::LOOP));
        // Mounts cover the image's links and bring their own.
        tree.mounted.push(("/run".into(), None));
        tree.mounted.push(("/data".into(), open_path(volume.path()).ok()));
        check(&tree, "/run/hidden/x", Ok("/run/hidden/x"));
        check(&tree, "/data/link/x", Ok("/run/inside/x"));
        check(&tree, "/etc/resolv.conf", resolv_conf);
    }
}
