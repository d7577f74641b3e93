//! Mounts that `libcontainer` cannot make: binds with a propagation, of a folder in a volume, of the host's control groups, or
//! in the place of `/dev`, where it would make device files on the host; shared memory of another container; images.
//!
//! Their trees are taken while the host's mounts are still in sight. A folder is put where `libcontainer` finds it; the
//! others are attached when it is done, since they must neither be seen by it nor lose their propagation to it.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Mount, Spec};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat, openat2};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_run_dir::layout;
use shoal_run_dir::request::{Bind, Propagation};

use crate::failure::{Doing, Failure};
use crate::rootfs::{Layers, open_path};
use crate::sys::{self, MountChange};

/// Where the terminal of a container is mounted.
const CONSOLE: &str = "/dev/console";

/// Clones the mount of a descriptor, without the mounts below it.
const CLONE_MOUNT: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE
    .union(OpenTreeFlags::OPEN_TREE_CLOEXEC)
    .union(OpenTreeFlags::AT_EMPTY_PATH);

/// The trees of such mounts, with their place among the mounts of the configuration.
#[derive(Debug)]
pub(crate) struct Binds(Vec<(Bind, usize, Source)>);

#[derive(Debug)]
enum Source {
    Tree(OwnedFd),
    /// Its layers are merged when it is staged: a mount that is nowhere cannot be cloned in part.
    Image,
}

/// A mount that is attached last.
#[derive(Debug)]
pub(crate) struct LateBind {
    tree: OwnedFd,
    target: PathBuf,
    /// What is mounted inside it, in order.
    inner: Vec<PathBuf>,
}

impl Binds {
    /// Takes the trees. Called in the host's mount namespace.
    pub(crate) fn open(binds: &[Bind], config: &Spec) -> Result<Self, Failure> {
        let mounts = config.mounts().as_deref().unwrap_or_default();
        let open = |bind: &Bind| {
            let index = mounts
                .iter()
                .position(|mount| *mount.destination() == bind.target);
            let index = index.ok_or_else(|| {
                Failure::runtime(format_args!("nothing is mounted at {}", bind.target.display()))
            })?;
            let source = match bind.layers.is_empty() {
                true => Source::Tree(open_source(bind, &mounts[index])?),
                false => Source::Image,
            };
            Ok((bind.clone(), index, source))
        };
        binds.iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    /// Gives `libcontainer` something to mount in their place; true if the configuration changed. Called in a mount
    /// namespace of our own.
    pub(crate) fn stage(&self, config: &mut Spec) -> Result<bool, Failure> {
        let mut mounts = config.mounts().clone().unwrap_or_default();
        for (bind, index, source) in &self.0 {
            let mount = &mut mounts[*index];
            if let Source::Image = source {
                mount.set_source(Some(stage_image(bind, *index)?));
            } else if let (None, Source::Tree(tree)) = (bind.propagation, source) {
                mount.set_source(Some(stage_folder(tree, &index.to_string())?));
            } else if bind.target == Path::new("/dev") {
                let options = ["nosuid", "mode=755", "size=65536k"].map(str::to_owned).to_vec();
                mount
                    .set_typ(Some("tmpfs".to_owned()))
                    .set_source(Some("tmpfs".into()))
                    .set_options(Some(options));
            }
        }
        config.set_mounts(Some(mounts));
        Ok(!self.0.is_empty())
    }

    /// Those that are left to be attached. The configuration's mount points are without links now.
    pub(crate) fn late(self, config: &Spec) -> Vec<LateBind> {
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
            // On a shared mount they would hide the host's files from the host.
            let hidden = hidden
                .iter()
                .filter(|_| bind.propagation != Some(Propagation::Shared));
            let inner = later.chain(hidden.cloned());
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
    /// In the container, after its root has changed: takes the place of what `libcontainer` mounted there.
    pub(crate) fn attach(&self) -> Result<(), Failure> {
        let doing = format!("mounting {}", self.target.display());
        // What is not there was not mounted either.
        let inner = self.inner.iter().filter_map(|path| {
            let place = place(path).ok()?;
            Some((path, clone_tree(&place).ok()?))
        });
        let inner: Vec<(&PathBuf, OwnedFd)> = inner.collect();
        unmount(&self.target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).doing(&doing)?;
        attach_at(&self.tree, &self.target).doing(&doing)?;
        for (path, tree) in inner {
            attach_at(&tree, path).doing(format_args!("mounting {}", path.display()))?;
        }
        Ok(())
    }
}

fn open_source(bind: &Bind, mount: &Mount) -> Result<OwnedFd, Failure> {
    if let Some(namespace) = &bind.namespace {
        return tree_of_container(namespace, &bind.target);
    }
    let source = mount.source().clone().unwrap_or_default();
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut opened =
        openat(CWD, &source, flags, Mode::empty()).doing(format_args!("opening {}", source.display()))?;
    if let Some(subpath) = &bind.subpath {
        opened = open_inside(&opened, subpath).doing(format_args!(
            "mounting {} of the volume at {}: it must be there before",
            subpath.display(),
            bind.target.display()
        ))?;
    }
    let options = mount.options().as_deref().unwrap_or_default();
    let tree = match options.iter().any(|option| option == "bind") {
        true => open_tree(&opened, "", CLONE_MOUNT),
        false => clone_tree(&opened),
    };
    let tree = tree.doing(format_args!("mounting {}", bind.target.display()))?;
    if let Some(propagation) = bind.propagation {
        for change in changes(propagation, options) {
            sys::change_mount(tree.as_fd(), change)
                .doing(format_args!("mounting {} as asked", bind.target.display()))?;
        }
    }
    Ok(tree)
}

/// A part of a volume or image; links in it do not lead out.
fn open_inside(whole: &OwnedFd, subpath: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let inside = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    openat2(whole, subpath, flags, Mode::empty(), inside)
}

/// A tree that another container has. The kernel copies trees of one's own mount namespace alone, so that the container's is
/// entered for it, and left again.
fn tree_of_container(namespace: &Path, path: &Path) -> Result<OwnedFd, Failure> {
    let doing = format!("sharing {} of another container", path.display());
    let open = |path: &Path| openat(CWD, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let own = open(Path::new("/proc/self/ns/mnt")).doing(&doing)?;
    let here = open(Path::new(".")).doing(&doing)?;
    let theirs = open(namespace).doing(&doing)?;
    let kind = Some(LinkNameSpaceType::Mount);
    move_into_link_name_space(theirs.as_fd(), kind).doing(&doing)?;
    let tree = place(path).and_then(|place| clone_tree(&place));
    move_into_link_name_space(own.as_fd(), kind).doing(&doing)?;
    // A change of the mount namespace leads to its root.
    fchdir(&here).doing(&doing)?;
    tree.doing(&doing)
}

/// As the configuration has them: `rro` makes the mounts below it read-only too, `ro` does not.
fn changes(propagation: Propagation, options: &[String]) -> [MountChange; 2] {
    let has = |word: &str| options.iter().any(|option| option == word);
    let all = MountChange {
        recursive: true,
        read_only: has("rro"),
        propagation: Some(propagation),
        ..MountChange::default()
    };
    let first = MountChange {
        read_only: has("ro"),
        no_suid: has("nosuid"),
        no_devices: has("nodev"),
        no_exec: has("noexec"),
        ..MountChange::default()
    };
    [all, first]
}

fn clone_tree(source: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    open_tree(source, "", CLONE_MOUNT | OpenTreeFlags::AT_RECURSIVE)
}

/// A place in the container's tree. Others may write to its volumes: a link that was put there meanwhile is refused.
fn place(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

fn attach_at(tree: &OwnedFd, path: &Path) -> rustix::io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(tree, "", place(path)?, "", flags)
}

/// Merges the layers of an image in the run directory, in our mount namespace alone, and takes the wanted part of them.
fn stage_image(bind: &Bind, number: usize) -> Result<PathBuf, Failure> {
    let doing = format!("mounting an image at {}", bind.target.display());
    let here = std::env::current_dir().doing(&doing)?;
    let whole = here.join(layout::BINDS).join(number.to_string());
    fs::create_dir_all(&whole).doing(&doing)?;
    let layers = Layers {
        lowers: &bind.layers,
        above: None,
        volatile: false,
    };
    layers.mount_at(&format!("the image at {}", bind.target.display()), &whole)?;
    let Some(subpath) = &bind.subpath else {
        return Ok(whole);
    };
    let part = open_inside(&open_path(&whole).doing(&doing)?, subpath).doing(format_args!(
        "mounting {} of the image at {}: the image has no such file or folder",
        subpath.display(),
        bind.target.display()
    ))?;
    stage_folder(&clone_tree(&part).doing(&doing)?, &format!("{number}-part"))
}

/// Attaches it in the run directory, in our mount namespace alone.
fn stage_folder(tree: &OwnedFd, name: &str) -> Result<PathBuf, Failure> {
    let doing = "preparing a folder that is mounted";
    let here = std::env::current_dir().doing(doing)?;
    let staged = here.join(layout::BINDS).join(name);
    fs::create_dir_all(here.join(layout::BINDS)).doing(doing)?;
    let kind = fstat(tree)
        .map(|stat| FileType::from_raw_mode(stat.st_mode))
        .doing(doing)?;
    match kind {
        FileType::Directory => fs::create_dir(&staged).doing(doing)?,
        _ => fs::write(&staged, "").doing(doing)?,
    }
    attach_at(tree, &staged).doing(doing)?;
    Ok(staged)
}
