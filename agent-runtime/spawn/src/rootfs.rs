//! The container's root file system, mounted in a mount namespace of our own, of which `libcontainer` makes the
//! container's. Nothing is ever mounted in the host's.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, mkdirat, openat, openat2, statat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags, fsconfig_create, fsconfig_set_fd, fsconfig_set_flag, fsconfig_set_string,
    fsmount, fsopen, mount, mount_bind, mount_change, mount_remount, move_mount, open_tree, unmount,
};
use shoal_run_dir::layout;
use shoal_run_dir::request::{Cgroup, CreateRequest};

use crate::covered;
use crate::failure::{Doing, Failure};
use crate::mount_points::Tree;
use crate::sys;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The kernel takes 500 layers at most, with the old interface as many as fit on a page.
const MAX_LOWERS: usize = 500;

/// Leaves the host's mounts, and mounts the root file system at `rootfs` in the run directory.
pub(crate) fn mount_root(request: &CreateRequest, cwd: &str) -> Result<(), Failure> {
    sys::unshare_mounts().doing("making a mount namespace")?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
        .doing("detaching from host mounts")?;
    crate::payloads::attach(request)?;
    let layers = Layers {
        lowers: &request.lowers,
        above: Some((&request.upper, &request.work)),
        volatile: !request.durable,
    };
    layers.mount_at("the root file system", Path::new(layout::ROOTFS))?;
    refuse_links()?;
    // A link that leads in circles shows when the directory is entered.
    let cwd = Tree::of_image()?.follow(Path::new(cwd));
    cwd.map_or(Ok(()), |cwd| make_directory_in_root(&cwd))
}

/// What is mounted there confines the container: `libcontainer` gives up on a link without saying why, and a link
/// that it followed would leave the masked paths behind.
fn refuse_links() -> Result<(), Failure> {
    let root = open_path(Path::new(layout::ROOTFS)).doing("opening the root file system")?;
    for name in ["proc", "sys", "dev"] {
        let found = statat(&root, name, AtFlags::SYMLINK_NOFOLLOW);
        if found.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink) {
            return Err(Failure::runtime(format_args!(
                "/{name} of the image is a symbolic link: a container needs a directory there"
            )));
        }
    }
    Ok(())
}

/// Layers of an image, topmost first, that are seen as one tree.
pub(crate) struct Layers<'a> {
    pub(crate) lowers: &'a [PathBuf],
    /// The upper and the work directory; without them nothing can be written.
    pub(crate) above: Option<(&'a Path, &'a Path)>,
    /// Whether syncs are skipped. This saves a sync of the whole disk at the unmount of files that are deleted anyway.
    pub(crate) volatile: bool,
}

impl Layers<'_> {
    /// `what` is mounted, in an error's words.
    pub(crate) fn mount_at(&self, what: &str, target: &Path) -> Result<(), Failure> {
        if self.lowers.is_empty() || self.lowers.len() > MAX_LOWERS {
            return Err(Failure::runtime(format_args!(
                "{what} has {} layers: overlayfs takes 1 to {MAX_LOWERS}",
                self.lowers.len()
            )));
        }
        if let ([only], None) = (self.lowers, self.above) {
            // Overlayfs wants two directories at least.
            return mount_bind(only, target).doing(format_args!("mounting {what}"));
        }
        match self.by_descriptor().or_else(|_older| self.by_path()) {
            Ok(tree) => {
                let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
                move_mount(&tree, "", CWD, target, flags).doing(format_args!("attaching {what}"))
            }
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOPKG | Errno::OPNOTSUPP) => self.by_page(what, target),
            Err(errno) => Err(Failure::runtime(format_args!("mounting {what}: {errno}"))),
        }
    }

    /// Linux 6.13: layers by descriptor, without a limit on the length of their paths.
    fn by_descriptor(&self) -> Result<OwnedFd, Errno> {
        let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for lower in self.lowers {
            fsconfig_set_fd(&overlay, "lowerdir+", open_path(lower)?)?;
        }
        if let Some((upper, work)) = self.above {
            fsconfig_set_fd(&overlay, "upperdir", open_path(upper)?)?;
            fsconfig_set_fd(&overlay, "workdir", open_path(work)?)?;
        }
        self.finish(&overlay)
    }

    /// Linux 6.7: a string a layer.
    fn by_path(&self) -> Result<OwnedFd, Errno> {
        let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for lower in self.lowers {
            fsconfig_set_string(&overlay, "lowerdir+", lower.as_path())?;
        }
        if let Some((upper, work)) = self.above {
            fsconfig_set_string(&overlay, "upperdir", upper)?;
            fsconfig_set_string(&overlay, "workdir", work)?;
        }
        self.finish(&overlay)
    }

    fn finish(&self, overlay: &OwnedFd) -> Result<OwnedFd, Errno> {
        if self.volatile {
            fsconfig_set_flag(overlay, "volatile")?;
        }
        fsconfig_create(overlay)?;
        fsmount(overlay, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
    }

    /// Older kernels: one string that has to fit on a page. Layers are named by descriptor, so that as many fit as an
    /// image may have: their own paths would end it at about 30.
    fn by_page(&self, what: &str, target: &Path) -> Result<(), Failure> {
        let mut held = Vec::new();
        let mut name = |path: &Path| {
            let layer = open_path(path)?;
            let name = format!("/proc/self/fd/{}", layer.as_raw_fd());
            held.push(layer);
            Ok::<_, Errno>(name)
        };
        let lowers: Result<Vec<String>, Errno> = self.lowers.iter().map(|lower| name(lower)).collect();
        let lowers = lowers.doing("opening the layers")?;
        let mut options = format!("lowerdir={}", lowers.join(":"));
        if let Some((upper, work)) = self.above {
            let (upper, work) = (name(upper), name(work));
            options += &format!(
                ",upperdir={},workdir={}",
                upper.doing("opening the upper layer")?,
                work.doing("opening the upper layer")?
            );
        }
        if self.volatile {
            options += ",volatile";
        }
        let options = std::ffi::CString::new(options).doing("naming the layers")?;
        mount(
            "overlay",
            target,
            "overlay",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .doing(format_args!(
            "mounting {what} of {} layers (a kernel before 6.7 takes what fits into 4096 bytes)",
            lowers.len()
        ))
    }
}

/// A directory, to look for something in it.
pub(crate) fn open_path(path: &Path) -> Result<OwnedFd, Errno> {
    openat(
        CWD,
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// The working directory, as Docker makes it: before the root may become read-only, owned by root. What an image has
/// in its way shows when the directory is entered.
fn make_directory_in_root(path: &Path) -> Result<(), Failure> {
    let root = open_path(Path::new(layout::ROOTFS)).doing("opening the root file system")?;
    let mut made = PathBuf::from(".");
    for part in path.strip_prefix("/").unwrap_or(path) {
        let parent = openat2(
            &root,
            &made,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
        );
        let Ok(parent) = parent else { return Ok(()) };
        let _exists_or_shows_later = mkdirat(parent.as_fd(), part, Mode::from_raw_mode(0o755));
        made.push(part);
    }
    Ok(())
}

/// Hides the host's hierarchies from `libcontainer`, which would join them in its slow way. Returns what a container
/// sees of cgroup v1: its own directories, to be attached by [`attach_cgroups`]. Only for a privileged container are they
/// writable: the root of any other could raise its own limits.
pub(crate) fn stage_cgroups(cgroup: &Cgroup, writable: bool) -> Result<Option<OwnedFd>, Failure> {
    let tree = if cgroup.v2 {
        None
    } else {
        Some(stage_v1(cgroup, writable)?)
    };
    unmount(CGROUP_ROOT, UnmountFlags::DETACH).doing("hiding the control groups")?;
    // The same hierarchies may be mounted in further places.
    covered::unmount_all("cgroup")?;
    let options = c"size=0,mode=755";
    mount("tmpfs", CGROUP_ROOT, "tmpfs", MountFlags::empty(), options).doing("hiding the control groups")?;
    Ok(tree)
}

/// In the container, after its root has changed.
pub(crate) fn attach_cgroups(tree: &OwnedFd) -> Result<(), Failure> {
    move_mount(
        tree,
        "",
        CWD,
        CGROUP_ROOT,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )
    .doing("mounting the container's control groups")
}

fn stage_v1(cgroup: &Cgroup, writable: bool) -> Result<OwnedFd, Failure> {
    let stage = Path::new(layout::CGROUP_STAGE);
    let safe = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    let flags = match writable {
        true => MountFlags::BIND | safe,
        false => MountFlags::BIND | MountFlags::RDONLY | safe,
    };
    mount("tmpfs", stage, "tmpfs", safe, c"size=64k,mode=755").doing("staging the control groups")?;
    for (hierarchy, place) in cgroup.hierarchies.iter().zip(cgroup.directories()) {
        let Some(name) = hierarchy.mount_point.file_name() else {
            continue;
        };
        let target = stage.join(name);
        fs::create_dir(&target).doing("staging the control groups")?;
        mount_bind(&place, &target).doing(format_args!("staging cgroup {}", place.display()))?;
        mount_remount(&target, flags, c"").doing(format_args!("staging cgroup {}", place.display()))?;
        // `cpu,cpuacct` is also called by each of its names.
        let aliases = hierarchy
            .controllers
            .iter()
            .filter(|c| !c.contains('=') && name != c.as_str());
        for alias in aliases {
            let _there_already = std::os::unix::fs::symlink(name, stage.join(alias));
        }
    }
    mount_remount(stage, flags, c"").doing("staging the control groups")?;
    // Taken out of the namespace, where `libcontainer` would find it.
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, stage, flags).doing("staging the control groups")?;
    unmount(stage, UnmountFlags::DETACH).doing("staging the control groups")?;
    Ok(tree)
}
