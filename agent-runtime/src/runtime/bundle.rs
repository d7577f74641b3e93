//! Writes a container's run directory: the files that the shim and `shoal-spawn` read.
//!
//! They are written at creation and never modified.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ::oci_spec::runtime::Hooks;
use serde::Serialize;
use shoal_images::image::ImageConfig;
use shoal_images::snapshot::Rootfs;
use shoal_run_dir::conf::ShimConf;
use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::process::FinalProcess;
use shoal_run_dir::request::{Bind, Cgroup, CreateRequest};

use crate::caps::CapabilitySet;
use crate::container::spec::{ContainerSpec, Network};
use crate::oci_spec::{self, BuiltSpec, HostDevice, HostFiles, Inputs, SpecPaths, UserNamespace};
use crate::seccomp::SeccompProfile;
use crate::user::{self, Accounts};

use super::create::CreateError;
use super::sharing::{self, SharedNetwork};
use super::{Inner, cgroup};

/// All inputs for writing a run directory.
#[derive(Debug)]
pub(super) struct BundleInputs<'a> {
    pub(super) inner: &'a Inner,
    /// The spec with CDI edits applied.
    pub(super) spec: &'a ContainerSpec,
    /// Device nodes from CDI.
    pub(super) devices: Vec<HostDevice>,
    /// CDI hooks to run before the program starts.
    pub(super) hooks: Option<Hooks>,
    pub(super) image: &'a ImageConfig,
    pub(super) rootfs: &'a Rootfs,
    /// Whether the files that the container syncs must survive a power failure.
    pub(super) durable: bool,
    pub(super) volumes: BTreeMap<String, PathBuf>,
    /// The AppArmor profile for the container's processes.
    pub(super) apparmor: Option<String>,
    pub(super) id_range: Option<IdRange>,
}

/// Creates the run directory with the spec and empty subdirectories. From here on, a crash leaves a directory
/// for the next daemon to clean up.
pub(super) fn create_run_dir(directory: &RunDir, spec: &ContainerSpec) -> Result<(), CreateError> {
    let action = format!("creating its run directory {}", directory.path().display());
    let to_error = io_error(spec, &action);
    let mut private = fs::DirBuilder::new();
    private.mode(0o700).create(directory.path()).map_err(&to_error)?;
    write_json(&directory.join(layout::SPEC), spec).map_err(&to_error)?;
    for name in [
        layout::BUNDLE,
        layout::ROOTFS,
        layout::CGROUP_STAGE,
        layout::STATE,
    ] {
        private.create(directory.join(name)).map_err(&to_error)?;
    }
    Ok(())
}

/// Writes the remaining files. Blocking: it may compile a seccomp filter.
pub(super) fn write_files(bundle: &BundleInputs<'_>, directory: &RunDir) -> Result<(), CreateError> {
    let spec = bundle.spec;
    let group = cgroup::for_container(
        &bundle.inner.facts.cgroups,
        &bundle.inner.config.tag,
        spec.id.as_str(),
    );
    oci_spec::check_bind_sources(spec).map_err(CreateError::from_spec)?;
    let BuiltSpec {
        config,
        mut process,
        binds,
    } = build(bundle, directory, &group)?;
    let filter = if process.seccomp {
        compile_filter(bundle, &process)?
    } else {
        None
    };
    process.apparmor.clone_from(&bundle.apparmor);
    process.seccomp = filter.is_some();
    process.seccomp_flags = filter.as_ref().map_or(0, crate::seccomp::Filter::load_flags);
    let write = || -> io::Result<()> {
        if let Some(filter) = &filter {
            fs::write(directory.join(layout::SECCOMP), filter.program())?;
        }
        write_json(&directory.join(layout::IMAGE), bundle.image)?;
        write_json(&directory.join(layout::PROCESS), &process)?;
        write_spawn_files(bundle, directory, (config, binds.clone()), &group)?;
        write_shim_conf(bundle, directory, &group)
    };
    write().map_err(io_error(spec, "writing its run directory"))
}

fn compile_filter(
    bundle: &BundleInputs<'_>,
    process: &FinalProcess,
) -> Result<Option<crate::seccomp::Filter>, CreateError> {
    let capabilities = CapabilitySet::from_bits(process.capabilities.bounding);
    if let Some(json) = &bundle.spec.seccomp_profile {
        let profile = SeccompProfile::from_docker_json(json.as_bytes());
        let filter = profile.and_then(|profile| bundle.inner.seccomp.filter(&profile, capabilities));
        return filter.map_err(|error| CreateError::Spec {
            field: "seccomp_profile".to_owned(),
            message: error.to_string(),
        });
    }
    let filter = bundle
        .inner
        .seccomp
        .filter(&SeccompProfile::Default, capabilities);
    filter.map_err(|error| CreateError::Spawn {
        id: bundle.spec.id.clone(),
        message: error.to_string(),
    })
}

fn build(bundle: &BundleInputs<'_>, directory: &RunDir, group: &Cgroup) -> Result<BuiltSpec, CreateError> {
    let shared = SharedNetwork::resolve(bundle.inner, bundle.spec)?;
    let mut spec = crate::payloads::with_mounts(bundle.spec, directory);
    if let Some(shared) = &shared {
        spec = shared.apply_to(&spec);
    }
    let spec = &spec;
    let host = HostFiles {
        hosts: fs::read_to_string("/etc/hosts").unwrap_or_default(),
        resolv_conf: fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
    };
    let files = oci_spec::network_files(spec, &bundle.inner.facts, &host).map_err(CreateError::from_spec)?;
    // The container can write to these files without limit, so keep them next to its writable layer. The run
    // directory is in memory that the whole machine shares.
    let layer_dir = bundle.rootfs.upper.parent().unwrap_or(directory.path());
    for (name, text) in [
        (layout::HOSTNAME, &files.hostname),
        (layout::HOSTS, &files.hosts),
        (layout::RESOLV_CONF, &files.resolv_conf),
    ] {
        let path = layer_dir.join(name);
        // A persistent layer may already contain these files, with any mode.
        fs::write(&path, text)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)))
            .map_err(io_error(spec, "writing its network files"))?;
    }
    let layers = std::iter::once(&bundle.rootfs.upper).chain(&bundle.rootfs.lowers);
    let accounts =
        Accounts::from_layers(layers.map(PathBuf::as_path)).map_err(|error| CreateError::Snapshot {
            id: spec.id.clone(),
            message: error.to_string(),
        })?;
    let user_spec = spec.user.as_deref().unwrap_or(&bundle.image.user);
    let user =
        user::resolve(Some(user_spec), &spec.groups, &accounts).map_err(|error| CreateError::Spec {
            field: "user".to_owned(),
            message: error.to_string(),
        })?;
    let places = SpecPaths {
        root: directory.join(layout::ROOTFS),
        cgroup: PathBuf::from(&group.path),
        hostname: layer_dir.join(layout::HOSTNAME),
        hosts: layer_dir.join(layout::HOSTS),
        resolv_conf: layer_dir.join(layout::RESOLV_CONF),
        cgroup_stage: directory.join(layout::CGROUP_STAGE),
        network_namespace: shared.map(|shared| shared.namespace),
        pid_namespace: sharing::namespace(bundle.inner, ("pid_of", spec.pid_of.as_ref()), "pid")?,
        ipc_namespace: sharing::namespace(bundle.inner, ("ipc_of", spec.ipc_of.as_ref()), "ipc")?,
        shm_namespace: sharing::namespace(bundle.inner, ("ipc_of", spec.ipc_of.as_ref()), "mnt")?,
        user_namespace: user_namespace(bundle)?,
        volumes: bundle.volumes.clone(),
        images: mounted_images(bundle.rootfs),
        block_devices: oci_spec::block_devices(spec).map_err(CreateError::from_spec)?,
    };
    let mut devices = oci_spec::host_devices(spec).map_err(CreateError::from_spec)?;
    devices.retain(|device| bundle.devices.iter().all(|other| other.path != device.path));
    devices.extend(bundle.devices.iter().cloned());
    let inputs = Inputs {
        spec,
        image: bundle.image,
        user: &user,
        host: &bundle.inner.facts,
        kernel: bundle.inner.kernel,
        paths: &places,
        devices: &devices,
    };
    let mut built = oci_spec::build(&inputs).map_err(CreateError::from_spec)?;
    built.config.set_hooks(bundle.hooks.clone());
    Ok(built)
}

fn user_namespace(bundle: &BundleInputs<'_>) -> Result<Option<UserNamespace>, CreateError> {
    let with_range = |range| {
        let joined = bundle.inner.joined_user_namespace(bundle.spec)?;
        Ok(UserNamespace { range, joined })
    };
    bundle.id_range.map(with_range).transpose()
}

fn mounted_images(rootfs: &Rootfs) -> BTreeMap<String, Vec<PathBuf>> {
    let mounted = rootfs.mounted.iter();
    mounted
        .map(|(image, layers)| (image.to_string(), layers.clone()))
        .collect()
}

/// Writes `config.json` and the create request. Limits and capabilities are removed from `config.json`,
/// because `shoal-spawn` applies them itself: limits before `libcontainer` runs, and capabilities just before
/// `execve`.
fn write_spawn_files(
    bundle: &BundleInputs<'_>,
    directory: &RunDir,
    (mut config, binds): (::oci_spec::runtime::Spec, Vec<Bind>),
    group: &Cgroup,
) -> io::Result<()> {
    let mut resources = None;
    if let Some(linux) = config.linux_mut() {
        resources = linux.resources().clone();
        linux.set_resources(None);
    }
    if let Some(process) = config.process_mut() {
        process.set_capabilities(None);
    }
    // With cgroup v1, remove the `/sys/fs/cgroup` mount from the config; `shoal-spawn` attaches it itself.
    // Otherwise `libcontainer` would find the cgroups in that mount and join them.
    let staged = directory.join(layout::CGROUP_STAGE);
    let is_staged = |mount: &::oci_spec::runtime::Mount| mount.source().as_ref() == Some(&staged);
    let mut mounts = config.mounts().clone().unwrap_or_default();
    let mount_cgroups = mounts.iter().any(is_staged);
    mounts.retain(|mount| !is_staged(mount));
    config.set_mounts(Some(mounts));
    let request = CreateRequest {
        version: shoal_run_dir::VERSION,
        lowers: bundle.rootfs.lowers.clone(),
        upper: bundle.rootfs.upper.clone(),
        work: bundle.rootfs.work.clone(),
        durable: bundle.durable,
        cgroup: group.clone(),
        payloads: !bundle.spec.payloads.is_empty(),
        resources: serde_json::to_string(&resources.unwrap_or_default())?,
        own_network: bundle.spec.network != Network::Host && bundle.spec.network_of.is_none(),
        mount_cgroups,
        writable_cgroups: bundle.spec.privileged,
        binds,
        terminal: bundle.spec.tty,
        marker_files: bundle.spec.marker_files,
        rootless: bundle.inner.facts.rootless,
    };
    write_json(&directory.join(layout::BUNDLE).join(layout::CONFIG), &config)?;
    write_json(&directory.join(layout::CREATE), &request)
}

fn write_shim_conf(bundle: &BundleInputs<'_>, directory: &RunDir, group: &Cgroup) -> io::Result<()> {
    let id = bundle.spec.id.as_str();
    let log_dir = bundle.inner.config.logs_dir.join(id);
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&log_dir)?;
    // The cgroup directory from which the shim lists the container's processes. Any hierarchy would work; the
    // v1 freezer is preferred because it contains every process and has no limits.
    let cgroup_dir = group
        .directory("freezer")
        .or_else(|| group.directories().next())
        .unwrap_or_default();
    let conf = ShimConf {
        id: id.to_owned(),
        tag: bundle.inner.config.tag.clone(),
        log_dir,
        log_max_size: bundle.spec.log_limits.max_size,
        log_max_files: bundle.spec.log_limits.max_files,
        terminal: bundle.spec.tty,
        terminal_size: bundle.spec.terminal_size.map(|size| (size.columns, size.rows)),
        stdin: bundle.spec.stdin_open && !bundle.spec.tty,
        cgroup: cgroup_dir,
        oom_file: cgroup::oom_file(group),
    };
    conf.write(directory.path())
}

pub(super) fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

pub(super) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    fs::write(path, serde_json::to_vec(value)?)
}

pub(super) fn io_error<'a>(
    spec: &'a ContainerSpec,
    action: &'a str,
) -> impl Fn(io::Error) -> CreateError + 'a {
    move |source| CreateError::Io {
        id: spec.id.clone(),
        action: action.to_owned(),
        source,
    }
}
