//! Mounts the container's root file system in a private mount namespace, from which `libcontainer` derives
//! the container's. Nothing is mounted in the host's namespace.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, mkdirat, openat, openat2, statat, symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags, fsconfig_create, fsconfig_set_fd, fsconfig_set_flag, fsconfig_set_string,
    fsmount, fsopen, mount, mount_bind, mount_change, mount_remount, move_mount, open_tree, unmount,
};
use shoal_run_dir::layout;
use shoal_run_dir::request::{Cgroup, CreateRequest};

use crate::covered;
use crate::failure::{Context, Failure};
use crate::mount_points::MountTree;
use crate::sys;
use crate::user_namespace::UserNamespace;

pub(crate) const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The kernel's limit on overlay layers. The legacy mount API is further limited to one page of options.
const MAX_LOWERS: usize = 500;

/// Creates a private mount namespace and mounts the root file system at `rootfs` in the run directory.
pub(crate) fn mount_root(
    request: &CreateRequest,
    cwd: &str,
    users: Option<&UserNamespace>,
) -> Result<(), Failure> {
    sys::unshare_mounts().context("making a mount namespace")?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
        .context("detaching from host mounts")?;
    crate::payloads::attach(request)?;
    let layers = Layers {
        lowers: &request.lowers,
        writable: Some((&request.upper, &request.work)),
        volatile: !request.durable,
        rootless: request.rootless,
    };
    layers.mount_at("the root file system", Path::new(layout::ROOTFS), users)?;
    reject_symlinked_system_dirs()?;
    if request.marker_files {
        create_marker_files()?;
    }
    // Ignore an error from resolving the working directory (a symlink loop): `chdir` reports it later.
    let cwd = MountTree::from_rootfs()?.resolve(Path::new(cwd));
    cwd.map_or(Ok(()), |cwd| make_directory_in_root(&cwd))
}

/// Rejects an image whose `/proc`, `/sys` or `/dev` is a symlink. `libcontainer` would either fail without an
/// explanation or follow the link and bypass the masked paths.
fn reject_symlinked_system_dirs() -> Result<(), Failure> {
    let root = open_path(Path::new(layout::ROOTFS)).context("opening the root file system")?;
    for name in ["proc", "sys", "dev"] {
        let status = statat(&root, name, AtFlags::SYMLINK_NOFOLLOW);
        if status.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink) {
            return Err(Failure::runtime(format_args!(
                "/{name} of the image is a symbolic link: a container needs a directory there"
            )));
        }
    }
    Ok(())
}

/// Creates `/.dockerenv` and `/etc/mtab` unless they exist. A container can run without them, so errors are
/// ignored.
fn create_marker_files() -> Result<(), Failure> {
    let root = open_path(Path::new(layout::ROOTFS)).context("opening the root file system")?;
    let mode = Mode::from_raw_mode(0o755);
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    let _may_exist = openat(&root, ".dockerenv", flags, mode);
    let _may_exist = mkdirat(&root, "etc", mode);
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    if let Ok(etc) = openat2(&root, "etc", flags, Mode::empty(), resolve) {
        let _may_exist = symlinkat("/proc/mounts", etc, "mtab");
    }
    Ok(())
}

/// The layers of an overlay mount, topmost first.
pub(crate) struct Layers<'a> {
    pub(crate) lowers: &'a [PathBuf],
    /// The upper and work directories. Without them the mount is read-only.
    pub(crate) writable: Option<(&'a Path, &'a Path)>,
    /// Whether to skip syncs. This avoids syncing the whole disk on unmount for files that are deleted
    /// anyway.
    pub(crate) volatile: bool,
    /// Whether overlayfs keeps its records in `user.*` attributes.
    pub(crate) rootless: bool,
}

impl Layers<'_> {
    /// Mounts the layers at `target`. `description` names the mount in error messages.
    pub(crate) fn mount_at(
        &self,
        description: &str,
        target: &Path,
        users: Option<&UserNamespace>,
    ) -> Result<(), Failure> {
        let Some(users) = users else {
            return self.mount_unchanged(description, target);
        };
        // An overlay cannot be idmapped, but its layers can. The upper and work directories must share one mount.
        let lowers: Result<Vec<_>, _> = self.lowers.iter().map(|lower| users.stage_layer(lower)).collect();
        let stage_writable = |(upper, work): (&Path, &Path)| {
            let staged = users.stage_layer(upper.parent().unwrap_or(upper))?;
            Ok([upper, work].map(|path| staged.join(path.file_name().unwrap_or_default())))
        };
        let writable = self.writable.map(stage_writable).transpose()?;
        let mapped = Layers {
            lowers: &lowers?,
            writable: writable
                .as_ref()
                .map(|[upper, work]| (upper.as_path(), work.as_path())),
            ..*self
        };
        mapped.mount_unchanged(description, target)
    }

    fn mount_unchanged(&self, description: &str, target: &Path) -> Result<(), Failure> {
        if self.lowers.is_empty() || self.lowers.len() > MAX_LOWERS {
            return Err(Failure::runtime(format_args!(
                "{description} has {} layers: overlayfs takes 1 to {MAX_LOWERS}",
                self.lowers.len()
            )));
        }
        if let ([only], None) = (self.lowers, self.writable) {
            // A read-only overlay needs at least two layers, so bind-mount a single one.
            return mount_bind(only, target).context(format_args!("mounting {description}"));
        }
        match self.mount_by_fd().or_else(|_older| self.mount_by_path()) {
            Ok(tree) => {
                let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
                move_mount(&tree, "", CWD, target, flags).context(format_args!("attaching {description}"))
            }
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOPKG | Errno::OPNOTSUPP) => {
                self.mount_legacy(description, target)
            }
            Err(errno) => Err(Failure::runtime(format_args!("mounting {description}: {errno}"))),
        }
    }

    /// Passes layers as descriptors, which avoids path length limits. Needs Linux 6.13.
    fn mount_by_fd(&self) -> Result<OwnedFd, Errno> {
        let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for lower in self.lowers {
            fsconfig_set_fd(&overlay, "lowerdir+", open_path(lower)?)?;
        }
        if let Some((upper, work)) = self.writable {
            fsconfig_set_fd(&overlay, "upperdir", open_path(upper)?)?;
            fsconfig_set_fd(&overlay, "workdir", open_path(work)?)?;
        }
        self.finish(&overlay)
    }

    /// Passes each layer as a separate path. Needs Linux 6.7.
    fn mount_by_path(&self) -> Result<OwnedFd, Errno> {
        let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for lower in self.lowers {
            fsconfig_set_string(&overlay, "lowerdir+", lower.as_path())?;
        }
        if let Some((upper, work)) = self.writable {
            fsconfig_set_string(&overlay, "upperdir", upper)?;
            fsconfig_set_string(&overlay, "workdir", work)?;
        }
        self.finish(&overlay)
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [(self.volatile, "volatile"), (self.rootless, "userxattr")];
        flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
    }

    fn finish(&self, overlay: &OwnedFd) -> Result<OwnedFd, Errno> {
        self.flags()
            .try_for_each(|flag| fsconfig_set_flag(overlay, flag))?;
        fsconfig_create(overlay)?;
        fsmount(overlay, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
    }

    /// Mounts with the legacy API, whose options must fit in one page. Layers are named by `/proc/self/fd/N`
    /// so that any image fits; real paths would allow only about 30.
    fn mount_legacy(&self, description: &str, target: &Path) -> Result<(), Failure> {
        let mut open_layers = Vec::new();
        let mut name = |path: &Path| {
            let layer = open_path(path)?;
            let name = format!("/proc/self/fd/{}", layer.as_raw_fd());
            open_layers.push(layer);
            Ok::<_, Errno>(name)
        };
        let lowers: Result<Vec<String>, Errno> = self.lowers.iter().map(|lower| name(lower)).collect();
        let lowers = lowers.context("opening the layers")?;
        let mut options = format!("lowerdir={}", lowers.join(":"));
        if let Some((upper, work)) = self.writable {
            let upper = name(upper);
            let work = name(work);
            options += &format!(
                ",upperdir={},workdir={}",
                upper.context("opening the upper layer")?,
                work.context("opening the upper layer")?
            );
        }
        options.extend(self.flags().flat_map(|flag| [",", flag]));
        let options = std::ffi::CString::new(options).context("building the overlay options")?;
        mount(
            "overlay",
            target,
            "overlay",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .context(format_args!(
            "mounting {description} of {} layers (kernels before 6.7 limit mount options to 4096 bytes)",
            lowers.len()
        ))
    }
}

/// Opens a directory with `O_PATH`.
pub(crate) fn open_path(path: &Path) -> Result<OwnedFd, Errno> {
    openat(
        CWD,
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// Creates the working directory as Docker does: owned by root, before the root file system may become
/// read-only. Errors surface later, at `chdir`.
fn make_directory_in_root(path: &Path) -> Result<(), Failure> {
    let root = open_path(Path::new(layout::ROOTFS)).context("opening the root file system")?;
    let mut prefix = PathBuf::from(".");
    for part in path.strip_prefix("/").unwrap_or(path) {
        let parent = openat2(
            &root,
            &prefix,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
        );
        let Ok(parent) = parent else { return Ok(()) };
        let _best_effort = mkdirat(parent.as_fd(), part, Mode::from_raw_mode(0o755));
        prefix.push(part);
    }
    Ok(())
}

/// Hides the host's cgroup hierarchies from `libcontainer`, whose way of joining them is slow.
///
/// On v1, returns a detached mount of the container's cgroup directories, for [`attach_cgroups`]. They
/// may be writable only for a privileged container, since root in the container could then raise its own limits.
pub(crate) fn stage_cgroups(request: &CreateRequest) -> Result<Option<OwnedFd>, Failure> {
    let cgroup = &request.cgroup;
    let writable = request.writable_cgroups;
    if request.rootless {
        // A user namespace cannot unmount the host's mounts. There, `libcontainer` leaves a read-only hierarchy alone.
        sys::unshare_cgroups().context("hiding the cgroup mounts")?;
        // A file system cannot be mounted directly on itself.
        mount("tmpfs", CGROUP_ROOT, "tmpfs", MountFlags::RDONLY, None).context("hiding the cgroup mounts")?;
        mount("cgroup2", CGROUP_ROOT, "cgroup2", MountFlags::RDONLY, None)
            .context("hiding the cgroup mounts")?;
        return Ok(None);
    }
    let tree = if cgroup.v2 {
        None
    } else {
        Some(stage_v1(cgroup, writable)?)
    };
    unmount(CGROUP_ROOT, UnmountFlags::DETACH).context("hiding the cgroup mounts")?;
    // The same hierarchies may also be mounted elsewhere.
    covered::unmount_all("cgroup")?;
    let options = c"size=0,mode=755";
    mount("tmpfs", CGROUP_ROOT, "tmpfs", MountFlags::empty(), options).context("hiding the cgroup mounts")?;
    Ok(tree)
}

/// Attaches the staged cgroup tree. Called in the container after `pivot_root`.
pub(crate) fn attach_cgroups(tree: &OwnedFd) -> Result<(), Failure> {
    move_mount(
        tree,
        "",
        CWD,
        CGROUP_ROOT,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )
    .context("mounting the container's cgroups")
}

fn stage_v1(cgroup: &Cgroup, writable: bool) -> Result<OwnedFd, Failure> {
    let stage = Path::new(layout::CGROUP_STAGE);
    let safe = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    let flags = if writable {
        MountFlags::BIND | safe
    } else {
        MountFlags::BIND | MountFlags::RDONLY | safe
    };
    mount("tmpfs", stage, "tmpfs", safe, c"size=64k,mode=755").context("staging the cgroup mounts")?;
    for (hierarchy, dir) in cgroup.hierarchies.iter().zip(cgroup.directories()) {
        let Some(name) = hierarchy.mount_point.file_name() else {
            continue;
        };
        let target = stage.join(name);
        fs::create_dir(&target).context("staging the cgroup mounts")?;
        mount_bind(&dir, &target).context(format_args!("staging cgroup {}", dir.display()))?;
        mount_remount(&target, flags, c"").context(format_args!("staging cgroup {}", dir.display()))?;
        // Add a symlink for each controller of a combined hierarchy such as `cpu,cpuacct`.
        let aliases = hierarchy
            .controllers
            .iter()
            .filter(|c| !c.contains('=') && name != c.as_str());
        for alias in aliases {
            let _may_exist = std::os::unix::fs::symlink(name, stage.join(alias));
        }
    }
    mount_remount(stage, flags, c"").context("staging the cgroup mounts")?;
    // Detach the tree so that `libcontainer` does not find it in the mount table.
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, stage, flags).context("staging the cgroup mounts")?;
    unmount(stage, UnmountFlags::DETACH).context("staging the cgroup mounts")?;
    Ok(tree)
}
