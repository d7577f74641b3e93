//! Mounts that `libcontainer` cannot make: bind mounts with propagation, volume subpaths, the host's cgroups,
//! a bind over `/dev` (`libcontainer` would create device nodes in the host's directory), another container's
//! shared memory, and images.
//!
//! The source trees are cloned while the host's mounts are still visible. Subpaths and images are staged:
//! mounted in the run directory, from where `libcontainer` binds them. The other mounts are attached after
//! `libcontainer` has finished, so that it neither writes to them nor resets their propagation.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use oci_spec::runtime::{Mount, Spec};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat, openat2};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_run_dir::layout;
use shoal_run_dir::request::{Bind, Propagation};

use crate::failure::{Context, Failure};
use crate::rootfs::{Layers, open_path};
use crate::sys::{self, MountChange};
use crate::user_namespace::UserNamespace;

/// Mount point of the container's terminal.
const CONSOLE: &str = "/dev/console";

/// Clones the mount of a descriptor, without the mounts below it.
const CLONE_MOUNT: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE
    .union(OpenTreeFlags::OPEN_TREE_CLOEXEC)
    .union(OpenTreeFlags::AT_EMPTY_PATH);

/// The mounts that `libcontainer` cannot make, each with its index in the OCI configuration's mount list and
/// its source.
#[derive(Debug)]
pub(crate) struct Binds(Vec<(Bind, usize, Source)>);

#[derive(Debug)]
enum Source {
    Tree(OwnedFd),
    /// An image. Its layers are merged only when staging, because a subtree of a detached mount cannot be
    /// cloned.
    Image,
}

/// A mount that is attached after `libcontainer` has finished.
#[derive(Debug)]
pub(crate) struct LateBind {
    tree: OwnedFd,
    target: PathBuf,
    /// Mount points below `target`, in mount order.
    inner: Vec<PathBuf>,
}

impl Binds {
    /// Clones the source trees. Must be called in the host's mount namespace.
    pub(crate) fn open(
        binds: &[Bind],
        config: &Spec,
        users: Option<&UserNamespace>,
    ) -> Result<Self, Failure> {
        let mounts = config.mounts().as_deref().unwrap_or_default();
        let open = |bind: &Bind| {
            let index = mounts
                .iter()
                .position(|mount| *mount.destination() == bind.target);
            let index = index.ok_or_else(|| {
                Failure::runtime(format_args!("nothing is mounted at {}", bind.target.display()))
            })?;
            let source = if bind.layers.is_empty() {
                Source::Tree(open_source(bind, &mounts[index], users)?)
            } else {
                Source::Image
            };
            Ok((bind.clone(), index, source))
        };
        binds.iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    /// Replaces the mounts' sources with ones that `libcontainer` can mount. Must be called in a private mount
    /// namespace.
    pub(crate) fn stage(
        &self,
        config: &mut Spec,
        is_rootless: bool,
        users: Option<&UserNamespace>,
    ) -> Result<(), Failure> {
        let mut mounts = config.mounts().clone().unwrap_or_default();
        for (bind, index, source) in &self.0 {
            let mount = &mut mounts[*index];
            if let Source::Image = source {
                mount.set_source(Some(stage_image(bind, *index, is_rootless, users)?));
            } else if let (None, Source::Tree(tree)) = (bind.propagation, source) {
                mount.set_source(Some(stage_tree_in(Path::new(layout::BINDS), tree)?));
            } else if bind.target == Path::new("/dev") {
                let options = ["nosuid", "mode=755", "size=65536k"].map(str::to_owned).to_vec();
                mount
                    .set_typ(Some("tmpfs".to_owned()))
                    .set_source(Some("tmpfs".into()))
                    .set_options(Some(options));
            }
        }
        config.set_mounts(Some(mounts));
        Ok(())
    }

    /// Returns the mounts that remain to be attached. The mount points in `config` must already be free of
    /// symlinks.
    pub(crate) fn into_late_binds(self, config: &Spec) -> Vec<LateBind> {
        let mounts = config.mounts().as_deref().unwrap_or_default();
        let linux = config.linux().as_ref();
        let masked = linux.and_then(|linux| linux.masked_paths().as_ref());
        let read_only = linux.and_then(|linux| linux.readonly_paths().as_ref());
        let hidden = masked.into_iter().chain(read_only).flatten().map(PathBuf::from);
        let hidden: Vec<PathBuf> = hidden.chain([CONSOLE.into()]).collect();
        let late = self
            .0
            .into_iter()
            .filter_map(|(bind, index, source)| match source {
                Source::Tree(tree) if bind.propagation.is_some() => Some((bind, index, tree)),
                Source::Tree(_) | Source::Image => None,
            });
        late.map(|(bind, index, tree)| {
            let target = mounts[index].destination().clone();
            let later = mounts[index + 1..]
                .iter()
                .map(|mount| mount.destination().clone());
            // Do not restore masked and read-only paths on top of a shared mount: those mounts would
            // propagate to the host and hide its files there.
            let hidden: &[PathBuf] = if bind.propagation == Some(Propagation::Shared) {
                &[]
            } else {
                &hidden
            };
            let inner = later.chain(hidden.iter().cloned());
            LateBind {
                inner: inner.filter(|path| path.starts_with(&target)).collect(),
                target,
                tree,
            }
        })
        .collect()
    }
}

impl LateBind {
    /// Replaces the mount that `libcontainer` made at the target. Called in the container after `pivot_root`.
    pub(crate) fn attach(&self) -> Result<(), Failure> {
        let action = format!("mounting {}", self.target.display());
        // Clone the mounts below the target, to restore them after it is replaced. Missing paths are skipped.
        let inner = self.inner.iter().filter_map(|path| {
            let fd = open_no_symlinks(path).ok()?;
            Some((path, clone_tree(&fd).ok()?))
        });
        let inner: Vec<(&PathBuf, OwnedFd)> = inner.collect();
        unmount(&self.target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).context(&action)?;
        attach_at(&self.tree, &self.target).context(&action)?;
        for (path, tree) in inner {
            attach_at(&tree, path).context(format_args!("mounting {}", path.display()))?;
        }
        Ok(())
    }
}

fn open_source(bind: &Bind, mount: &Mount, users: Option<&UserNamespace>) -> Result<OwnedFd, Failure> {
    if let Some(namespace) = &bind.namespace {
        return clone_container_tree(namespace, &bind.target);
    }
    let tree = clone_source(mount, bind.subpath.as_deref())?;
    if let Some(propagation) = bind.propagation {
        users.map_or(Ok(()), |users| users.apply_option(mount, &tree))?;
        for change in mount_changes(propagation, mount.options().as_deref().unwrap_or_default()) {
            sys::change_mount(tree.as_fd(), change).context(format_args!(
                "setting the mount options of {}",
                bind.target.display()
            ))?;
        }
    }
    Ok(tree)
}

/// Clones the source of a bind mount, or a part of it.
pub(crate) fn clone_source(mount: &Mount, subpath: Option<&Path>) -> Result<OwnedFd, Failure> {
    let source = mount.source().clone().unwrap_or_default();
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut opened =
        openat(CWD, &source, flags, Mode::empty()).context(format_args!("opening {}", source.display()))?;
    if let Some(subpath) = subpath {
        opened = open_inside(&opened, subpath).map_err(|errno| {
            let subpath = subpath.display();
            let target = mount.destination().display();
            // Docker's clients match these phrases.
            let reason = match errno {
                rustix::io::Errno::XDEV => "path concatenation escapes the base directory".to_owned(),
                errno => format!("cannot access path {subpath}: {errno}"),
            };
            Failure::runtime(format_args!(
                "mounting {subpath} of the volume at {target}: {reason}"
            ))
        })?;
    }
    let options = mount.options().as_deref().unwrap_or_default();
    let tree = if options.iter().any(|option| option == "bind") {
        open_tree(&opened, "", CLONE_MOUNT)
    } else {
        clone_tree(&opened)
    };
    tree.context(format_args!("mounting {}", mount.destination().display()))
}

/// Opens a subpath of a volume or image. Symlinks cannot escape `root`.
fn open_inside(root: &OwnedFd, subpath: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let inside = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    openat2(root, subpath, flags, Mode::empty(), inside)
}

/// Clones a mount tree of another container. The kernel only clones from the caller's own mount namespace, so
/// this temporarily enters the container's.
fn clone_container_tree(namespace: &Path, path: &Path) -> Result<OwnedFd, Failure> {
    let action = format!("sharing {} of another container", path.display());
    let open = |path: &Path| openat(CWD, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let own = open(Path::new("/proc/self/ns/mnt")).context(&action)?;
    let cwd = open(Path::new(".")).context(&action)?;
    let theirs = open(namespace).context(&action)?;
    let kind = Some(LinkNameSpaceType::Mount);
    move_into_link_name_space(theirs.as_fd(), kind).context(&action)?;
    let tree = open_no_symlinks(path).and_then(|fd| clone_tree(&fd));
    move_into_link_name_space(own.as_fd(), kind).context(&action)?;
    // Switching mount namespaces resets the working directory.
    fchdir(&cwd).context(&action)?;
    tree.context(&action)
}

/// Converts mount options to attribute changes. `rro` also makes submounts read-only; `ro` does not.
fn mount_changes(propagation: Propagation, options: &[String]) -> [MountChange; 2] {
    let has = |name: &str| options.iter().any(|option| option == name);
    let recursive = MountChange {
        recursive: true,
        read_only: has("rro"),
        propagation: Some(propagation),
        ..MountChange::default()
    };
    let top_level = MountChange {
        read_only: has("ro"),
        no_suid: has("nosuid"),
        no_devices: has("nodev"),
        no_exec: has("noexec"),
        ..MountChange::default()
    };
    [recursive, top_level]
}

pub(crate) fn clone_tree(source: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    open_tree(source, "", CLONE_MOUNT | OpenTreeFlags::AT_RECURSIVE)
}

/// Opens a path in the container without following symlinks, which another writer of a volume may have
/// planted.
fn open_no_symlinks(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

fn attach_at(tree: &OwnedFd, path: &Path) -> rustix::io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(tree, "", open_no_symlinks(path)?, "", flags)
}

/// Mounts an image's layers under the run directory, in our mount namespace only. Returns the path of the
/// image or of its subpath.
fn stage_image(
    bind: &Bind,
    number: usize,
    is_rootless: bool,
    users: Option<&UserNamespace>,
) -> Result<PathBuf, Failure> {
    let action = format!("mounting an image at {}", bind.target.display());
    let cwd = std::env::current_dir().context(&action)?;
    let root = cwd.join(layout::BINDS).join(format!("image-{number}"));
    fs::create_dir_all(&root).context(&action)?;
    let layers = Layers {
        lowers: &bind.layers,
        writable: None,
        volatile: false,
        rootless: is_rootless,
    };
    layers.mount_at(&format!("the image at {}", bind.target.display()), &root, users)?;
    let Some(subpath) = &bind.subpath else {
        return Ok(root);
    };
    let part = open_inside(&open_path(&root).context(&action)?, subpath).context(format_args!(
        "mounting {} of the image at {}: the image has no such file or directory",
        subpath.display(),
        bind.target.display()
    ))?;
    stage_tree_in(Path::new(layout::BINDS), &clone_tree(&part).context(&action)?)
}

/// Attaches `tree` at a new name in `parent`, in our mount namespace only, and returns its absolute path.
pub(crate) fn stage_tree_in(parent: &Path, tree: &OwnedFd) -> Result<PathBuf, Failure> {
    static STAGED: AtomicUsize = AtomicUsize::new(0);
    let action = "staging a mount";
    fs::create_dir_all(parent).context(action)?;
    let name = STAGED.fetch_add(1, Ordering::Relaxed).to_string();
    let staged = std::path::absolute(parent.join(name)).context(action)?;
    let kind = fstat(tree)
        .map(|stat| FileType::from_raw_mode(stat.st_mode))
        .context(action)?;
    match kind {
        FileType::Directory => fs::create_dir(&staged).context(action)?,
        _ => fs::write(&staged, "").context(action)?,
    }
    attach_at(tree, &staged).context(action)?;
    Ok(staged)
}
