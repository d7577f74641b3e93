//! Attaches a stopped container's volumes and bind mounts to its root, so that a copy sees the same files as
//! the container's processes would.
//!
//! A thread assembles the tree in a private mount namespace and clones it. The clone lives as long as its
//! descriptor and never appears in the host's mount table.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, mkdirat, open, openat2};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, mount_remount,
    move_mount, open_tree,
};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::unpack::open_in_root;

const PATH_ONLY: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);
const CLONE: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE
    .union(OpenTreeFlags::OPEN_TREE_CLOEXEC)
    .union(OpenTreeFlags::AT_EMPTY_PATH);

/// A host path and its place in the container.
#[derive(Debug)]
pub(crate) struct HostMount {
    pub(crate) source: PathBuf,
    /// The part of `source` to mount. It cannot lead out of `source`.
    pub(crate) subpath: Option<PathBuf>,
    pub(crate) target: PathBuf,
    pub(crate) read_only: bool,
    /// Whether the mounts below `source` are included.
    pub(crate) is_recursive: bool,
}

/// Returns the detached mount `root` with `mounts` attached. Mounts whose source is missing are left out.
/// `scratch` is any host directory, which only the thread sees covered.
pub(crate) fn with_mounts(
    root: OwnedFd,
    scratch: &Path,
    mut mounts: Vec<HostMount>,
) -> Result<OwnedFd, DiskError> {
    if mounts.is_empty() {
        return Ok(root);
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || assemble(&root, scratch, &mounts));
        let joined = thread.on("mount", scratch)?.join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn assemble(root: &OwnedFd, scratch: &Path, mounts: &[HostMount]) -> Result<OwnedFd, DiskError> {
    let unshared = unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS);
    unshared.map_err(io::Error::from).on("mount", scratch)?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE).on("mount", scratch)?;
    // Clone the sources first, so that one that contains `scratch` does not include the container's root.
    let mut trees = Vec::new();
    for mount in mounts {
        match clone_source(mount) {
            Err(Errno::NOENT) => {}
            tree => trees.push((mount, tree.on("mount", &mount.source)?)),
        }
    }
    move_mount(root, "", CWD, scratch, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).on("mount", scratch)?;
    for (mount, tree) in trees {
        attach(root, mount, &tree).on("mount", &mount.target)?;
    }
    open_tree(root, "", CLONE | OpenTreeFlags::AT_RECURSIVE).on("mount", scratch)
}

fn clone_source(mount: &HostMount) -> Result<OwnedFd, Errno> {
    let mut source = open(&mount.source, PATH_ONLY, Mode::empty())?;
    if let Some(subpath) = &mount.subpath {
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        source = openat2(&source, subpath, PATH_ONLY, Mode::empty(), inside)?;
    }
    let mut flags = CLONE;
    flags.set(OpenTreeFlags::AT_RECURSIVE, mount.is_recursive);
    open_tree(&source, "", flags)
}

fn attach(root: &OwnedFd, mount: &HostMount, tree: &OwnedFd) -> Result<(), Errno> {
    let is_directory = FileType::from_raw_mode(fstat(tree)?.st_mode) == FileType::Directory;
    let target = open_mount_point(root, &mount.target, is_directory)?;
    let by_descriptor = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(tree, "", &target, "", by_descriptor)?;
    if mount.read_only {
        let path = format!("/proc/thread-self/fd/{}", tree.as_raw_fd());
        mount_remount(path, MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}

/// Opens a mount point inside `root`, and creates it if it is missing.
fn open_mount_point(root: &OwnedFd, path: &Path, is_directory: bool) -> Result<OwnedFd, Errno> {
    let opened = open_in_root(root, path, PATH_ONLY);
    let (Err(Errno::NOENT), Some(parent), Some(name)) = (&opened, path.parent(), path.file_name()) else {
        return opened;
    };
    let parent = open_mount_point(root, parent, true)?;
    if is_directory {
        mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
    } else {
        rustix::fs::mknodat(
            &parent,
            name,
            FileType::RegularFile,
            Mode::from_raw_mode(0o644),
            0,
        )?;
    }
    open_in_root(root, path, PATH_ONLY)
}
