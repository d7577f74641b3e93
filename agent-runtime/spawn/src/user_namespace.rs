//! Gives a container its own user namespace, with idmapped mounts that keep the owners on the disk unchanged.
//!
//! The namespace exists before `libcontainer` runs, because the mounts need it. `libcontainer` joins it and then works as
//! an unprivileged user of the host, so every path that it opens is first made reachable for that user.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxNamespaceType, Mount, Spec};
use rustix::fs::{CWD, FileType, Gid, Mode, OFlags, Uid, fstat, openat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use rustix::process::{Pid, Signal, WaitOptions};
use rustix::thread::{ThreadNameSpaceType, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::layout;
use shoal_run_dir::process::FinalProcess;
use shoal_run_dir::request::IDMAP;

use crate::binds::{clone_source, clone_tree, stage_tree_in};
use crate::failure::{Context, Failure};
use crate::rootfs::{CGROUP_ROOT, open_path};
use crate::{confine, sys};

/// A container's user namespace, and the other containers' namespaces that it joins.
#[derive(Debug)]
pub(crate) struct UserNamespace {
    range: IdRange,
    file: OwnedFd,
    _joined: Vec<OwnedFd>,
}

impl UserNamespace {
    /// Creates or opens the namespace, and makes `config` refer to all existing namespaces by open descriptors.
    pub(crate) fn open(range: IdRange, config: &mut Spec) -> Result<Self, Failure> {
        let mut user = None;
        let mut joined = Vec::new();
        let namespaces = config
            .linux_mut()
            .iter_mut()
            .filter_map(|it| it.namespaces_mut().as_mut());
        for namespace in namespaces.flatten() {
            let is_user = namespace.typ() == LinuxNamespaceType::User;
            let file = match namespace.path() {
                Some(path) => open_namespace(path)?,
                None if is_user => create(range)?,
                None => continue,
            };
            namespace.set_path(Some(format!("/proc/self/fd/{}", file.as_raw_fd()).into()));
            if is_user {
                user = Some(file);
            } else {
                joined.push(file);
            }
        }
        Ok(Self {
            range,
            file: user.ok_or_else(|| Failure::runtime("the configuration lists no user namespace"))?,
            _joined: joined,
        })
    }

    /// Makes a detached mount show its files with the same owners in the container as on the disk.
    pub(crate) fn idmap(&self, tree: &OwnedFd, description: &Path) -> Result<(), Failure> {
        sys::idmap_mount(tree.as_fd(), self.file.as_fd()).map_err(|error| {
            let description = description.display();
            Failure::runtime(match Errno::from_io_error(&error) {
                Some(Errno::INVAL | Errno::PERM) => format!(
                    "{description} is on a file system without idmapped mounts, which a user namespace needs; keep it \
                     on ext4, XFS or Btrfs, or remove userns_mode"
                ),
                _ => format!("mapping the owners of {description}: {error}"),
            })
        })
    }

    /// Applies the option `idmap` of a mount to the clone of its source. A socket or device is left unmapped, because
    /// the container would use it as the host's root.
    pub(crate) fn apply_option(&self, mount: &Mount, tree: &OwnedFd) -> Result<(), Failure> {
        let kind = FileType::from_raw_mode(fstat(tree).context("reading a mount's source")?.st_mode);
        let is_requested = mount.options().iter().flatten().any(|option| option == IDMAP);
        if is_requested && matches!(kind, FileType::Directory | FileType::RegularFile) {
            self.idmap(tree, mount.destination())
        } else {
            Ok(())
        }
    }

    /// Mounts an idmapped copy of a directory in the run directory, and returns its path.
    pub(crate) fn stage_layer(&self, layer: &Path) -> Result<PathBuf, Failure> {
        let tree = open_path(layer)
            .and_then(|layer| clone_tree(&layer))
            .context("opening a layer")?;
        self.idmap(&tree, layer)?;
        stage_tree_in(Path::new(layout::BINDS), &tree)
    }

    /// Runs `work` with the container's root as the owner of new files. An idmapped mount lets the host's root create
    /// none, and overlayfs would silently become read-only if that user mounted it.
    pub(crate) fn as_root<T>(&self, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        sys::set_file_owner(self.range.first).context("becoming the container's root")?;
        let result = work();
        sys::set_file_owner(0).context("becoming the host's root")?;
        result
    }

    /// Moves the root file system and the sources of all bind mounts to where the container's root can reach them: the
    /// tmpfs that hides the cgroups, which exists on every host and has searchable parents.
    pub(crate) fn expose_mounts(&self, config: &mut Spec) -> Result<(), Failure> {
        let stage = Path::new(CGROUP_ROOT);
        let rootfs = open_path(Path::new(layout::ROOTFS)).and_then(|root| clone_tree(&root));
        let mut sources = Vec::new();
        let binds = config.mounts_mut().iter_mut().flatten();
        for bind in binds.filter(|mount| mount.typ().as_deref() == Some("bind")) {
            let tree = clone_source(bind, None)?;
            self.apply_option(bind, &tree)?;
            sources.push((bind, tree));
        }
        for (bind, tree) in sources {
            let options = bind.options().iter().flatten().filter(|option| *option != IDMAP);
            let options = options.cloned().collect();
            bind.set_source(Some(stage_tree_in(stage, &tree)?))
                .set_options(Some(options));
        }
        let rootfs = stage_tree_in(stage, &rootfs.context("opening the root file system")?)?;
        if let Some(root) = config.root_mut() {
            root.set_path(rootfs);
        }
        // A user namespace may mount these only if it has a mount of them on which the host has covered no file.
        for kind in ["proc", "sysfs"] {
            let action = format!("staging {kind}");
            fs::create_dir(stage.join(kind)).context(&action)?;
            mount(kind, stage.join(kind), kind, MountFlags::empty(), None).context(&action)?;
        }
        Ok(())
    }
}

/// Does the steps for a process of the container that only the host's root can do. Changes nothing without a user namespace.
pub(crate) fn prepare_entry(process: &FinalProcess) -> Result<(), Failure> {
    let Some(range) = process.id_range else {
        return Ok(());
    };
    let beyond = || {
        format!(
            "expected a user below {} in a user namespace, found {}",
            IdRange::SIZE,
            process.uid
        )
    };
    confine::chown_stdio(
        range
            .host_id(process.uid)
            .ok_or_else(|| Failure::runtime(beyond()))?,
    );
    for limit in &process.rlimits {
        sys::raise_hard_limit(limit.resource, limit.hard);
    }
    set_thread_groups(&[]).context("leaving the host's groups")
}

/// Makes this process root in the user namespace of the container's main process, if it has one.
pub(crate) fn enter(process: &FinalProcess, container: BorrowedFd<'_>) -> Result<(), Failure> {
    if process.id_range.is_none() {
        return Ok(());
    }
    let action = "entering the container's user namespace";
    rustix::thread::move_into_thread_name_spaces(container, ThreadNameSpaceType::USER).context(action)?;
    set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT).context(action)?;
    set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT).context(action)?;
    // The change of the user has reset this.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable).context(action)
}

/// Creates a user namespace through a child process that lives only until the namespace is open.
fn create(range: IdRange) -> Result<OwnedFd, Failure> {
    let action = "creating a user namespace";
    let (parent_alive, keep_alive) = rustix::pipe::pipe().context(action)?;
    let Some(child) = sys::clone_process(sys::CLONE_NEWUSER, None).context(action)? else {
        drop(keep_alive);
        let _parent_gone = rustix::io::read(&parent_alive, &mut [0]);
        sys::exit(0);
    };
    let namespace = map_and_open(child, range);
    rustix::process::kill_process(child, Signal::KILL).context(action)?;
    rustix::process::waitpid(Some(child), WaitOptions::empty()).context(action)?;
    namespace
}

fn map_and_open(child: Pid, range: IdRange) -> Result<OwnedFd, Failure> {
    let process = Path::new("/proc").join(child.as_raw_nonzero().to_string());
    for name in ["uid_map", "gid_map"] {
        let map = format!("0 {} {}", range.first, IdRange::SIZE);
        fs::write(process.join(name), map).context(format_args!("writing {name}"))?;
    }
    open_namespace(&process.join("ns/user"))
}

fn open_namespace(path: &Path) -> Result<OwnedFd, Failure> {
    openat(CWD, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
        .context(format_args!("opening {}", path.display()))
}
