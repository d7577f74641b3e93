//! Resolves symlinks in mount destinations within the container's root.
//!
//! `libcontainer` creates missing mount points but rejects dangling symlinks, and `/etc/resolv.conf` is one
//! in many images. It is therefore given resolved paths. Runs after the root file system is mounted, and
//! reads nothing outside the container's root and its mount sources.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use oci_spec::runtime::{Mount, Spec};
use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, openat2, readlinkat};
use rustix::io::Errno;
use shoal_run_dir::layout;

use crate::failure::{Context, Failure};
use crate::rootfs::open_path;

/// Maximum number of symlinks followed for one path, as in the kernel.
const MAX_LINKS: usize = 40;

/// The container's file system as it will look after its mounts.
#[derive(Debug)]
pub(crate) struct MountTree {
    /// Mount points with their source directories, in mount order. `None` for a file system that starts
    /// empty.
    mounted: Vec<(PathBuf, Option<OwnedFd>)>,
}

/// Resolves the symlinks in every mount destination of `config`.
pub(crate) fn resolve_destinations(config: &mut Spec) -> Result<(), Failure> {
    let mut tree = MountTree::from_rootfs()?;
    let mut read_only = Vec::new();
    for mount in config.mounts_mut().iter_mut().flatten() {
        let destination = mount.destination().clone();
        let target = tree.resolve(&destination).context(format_args!(
            "resolving symbolic links in {}",
            destination.display()
        ))?;
        tree.check_mount_point(&target, &read_only)?;
        read_only.retain(|mount_point| *mount_point != target);
        if mount.options().iter().flatten().any(|option| option == "rro") {
            read_only.push(target.clone());
        }
        let covered = tree.mode(&target);
        if covered.is_none() && inherits_mode(mount) {
            tree.create_tmpfs_mount_point(&target);
        }
        inherit_tmpfs_mode(mount, covered);
        let is_bind = mount.typ().as_deref() == Some("bind");
        let source = if is_bind { mount.source().as_ref() } else { None };
        tree.mounted.push((
            target.clone(),
            // `None` for a bind-mounted file, which has no children.
            source.and_then(|source| open_path(source).ok()),
        ));
        mount.set_destination(target);
    }
    Ok(())
}

/// Gives a tmpfs the mode of the directory that it covers, unless a mode is specified, as runc does.
fn inherit_tmpfs_mode(mount: &mut Mount, covered: Option<u32>) {
    let Some(mode) = covered else {
        return;
    };
    if !inherits_mode(mount) {
        return;
    }
    let mut options = mount.options().clone().unwrap_or_default();
    options.push(format!("mode={mode:o}"));
    mount.set_options(Some(options));
}

fn inherits_mode(mount: &Mount) -> bool {
    let mut options = mount.options().iter().flatten();
    mount.typ().as_deref() == Some("tmpfs") && !options.any(|option| option.starts_with("mode="))
}

impl MountTree {
    /// Creates a missing mount point with the default mode of a tmpfs. It may outlive this run, and a later tmpfs then
    /// inherits its mode. The mount itself reports a failure. No folder of the host becomes writable for everyone.
    fn create_tmpfs_mount_point(&self, target: &Path) -> Option<()> {
        let mut mounts = self.mounted.iter().skip(1);
        if mounts.any(|(mount_point, _)| target.starts_with(mount_point)) {
            return None;
        }
        let missing = Vec::from_iter(target.ancestors().take_while(|path| self.open(path).is_none()));
        for path in missing.into_iter().rev() {
            let parent = self.open(path.parent()?)?;
            let name = path.file_name()?;
            let mode = Mode::from_raw_mode(if path == target { 0o1777 } else { 0o755 });
            rustix::fs::mkdirat(&parent, name, mode).ok()?;
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let created = rustix::fs::openat(&parent, name, flags, Mode::empty()).ok()?;
            // Override the umask.
            rustix::fs::fchmod(created, mode).ok()?;
        }
        Some(())
    }

    /// Returns the tree with only the root file system mounted.
    pub(crate) fn from_rootfs() -> Result<Self, Failure> {
        let root = open_path(Path::new(layout::ROOTFS)).context("opening the root file system")?;
        Ok(Self {
            mounted: vec![(PathBuf::from("/"), Some(root))],
        })
    }

    /// Resolves all symlinks in `path`. Trailing components need not exist.
    pub(crate) fn resolve(&self, path: &Path) -> Result<PathBuf, Errno> {
        let mut resolved = PathBuf::from("/");
        let mut rest = parts_reversed(path);
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if part == ".." {
                resolved.pop();
                continue;
            }
            let next = resolved.join(part);
            let Some(link) = self.read_link(&next) else {
                resolved = next;
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP);
            }
            if link.is_absolute() {
                resolved = PathBuf::from("/");
            }
            rest.extend(parts_reversed(&link));
        }
        Ok(resolved)
    }

    /// Fails if a mount point is missing and would have to be created in a read-only mount.
    fn check_mount_point(&self, target: &Path, read_only: &[PathBuf]) -> Result<(), Failure> {
        let mut newest_first = self.mounted.iter().rev();
        match newest_first.find(|(mount_point, _)| target.starts_with(mount_point)) {
            Some((mount_point, Some(_)))
                if mount_point != target
                    && read_only.contains(mount_point)
                    && self.open(target).is_none() =>
            {
                Err(Failure::runtime(format_args!(
                    "the mount point {} does not exist, and {} is mounted read-only: create it in that mount's source",
                    target.display(),
                    mount_point.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the permission bits of `path`, which must contain no symlinks.
    fn mode(&self, path: &Path) -> Option<u32> {
        let stat = fstat(self.open(path)?).ok()?;
        Some(stat.st_mode & 0o7777)
    }

    /// Returns the target of `path` if it is a symlink. Its ancestors must not be symlinks.
    fn read_link(&self, path: &Path) -> Option<PathBuf> {
        // `readlinkat` fails for anything but a symlink.
        let text = readlinkat(self.open(path)?, "", Vec::new()).ok()?;
        Some(PathBuf::from(OsString::from_vec(text.into_bytes())))
    }

    fn open(&self, path: &Path) -> Option<OwnedFd> {
        let mut newest_first = self.mounted.iter().rev();
        let (mount_point, directory) = newest_first.find(|(mount_point, _)| path.starts_with(mount_point))?;
        let inside = Path::new(".").join(path.strip_prefix(mount_point).ok()?);
        let fd = openat2(
            directory.as_ref()?,
            inside,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS,
        );
        fd.ok()
    }
}

/// Returns the normal and `..` components of `path` in reverse order.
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
    fn resolves_symlinks_within_root_even_if_dangling() {
        let image = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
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
        let mut tree = MountTree {
            mounted: vec![("/".into(), open_path(image.path()).ok())],
        };
        let check = |tree: &MountTree, path: &str, expect: Result<&str, Errno>| {
            let resolved = tree.resolve(Path::new(path));
            assert_eq!(resolved, expect.map(PathBuf::from), "{path}");
        };
        let resolv_conf = Ok("/run/systemd/resolve/stub-resolv.conf");
        check(&tree, "/etc/resolv.conf", resolv_conf);
        check(&tree, "/var/resolv.conf", resolv_conf);
        check(&tree, "/var/hosts", Ok("/srv/hosts"));
        check(&tree, "/new/folder", Ok("/new/folder"));
        check(&tree, "/run/hidden/x", Ok("/etc/x"));
        check(&tree, "/etc/loop", Err(Errno::LOOP));
        // Mounts hide the image's symlinks and add their own.
        tree.mounted.push(("/run".into(), None));
        tree.mounted.push(("/data".into(), open_path(volume.path()).ok()));
        check(&tree, "/run/hidden/x", Ok("/run/hidden/x"));
        check(&tree, "/data/link/x", Ok("/run/inside/x"));
        check(&tree, "/etc/resolv.conf", resolv_conf);
    }

    #[test]
    fn a_new_tmpfs_mount_point_is_writable_for_everyone_unless_it_is_in_a_volume() {
        let image = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        let tree = MountTree {
            mounted: vec![
                ("/".into(), open_path(image.path()).ok()),
                ("/data".into(), open_path(volume.path()).ok()),
            ],
        };
        for target in ["/var/cache", "/data/cache"] {
            tree.create_tmpfs_mount_point(Path::new(target));
        }
        let modes = ["/var", "/var/cache", "/data/cache"].map(|path| tree.mode(Path::new(path)));
        assert_eq!(modes, [Some(0o755), Some(0o1777), None]);
    }
}
