//! Translates a [`ContainerSpec`] into the OCI config for `libcontainer` and the final process for
//! `shoal-spawn`.
//!
//! [`build`] is pure: the host, the image and the user are all arguments. `libcontainer` sets up the
//! container as root, with all of the daemon's capabilities and no seccomp filter; [`FinalProcess`] describes
//! the confinement applied before the program starts. Defaults match Docker 26.1.5 and were taken from the
//! config of its running containers.

mod block_io;
mod command;
mod devices;
mod exec;
mod files;
mod kernel;
mod linux;
mod mounts;
mod resources;
mod thermal;
mod unprivileged;

use std::collections::BTreeMap;
use std::path::PathBuf;

use oci_spec::runtime as oci;
use shoal_images::image::ImageConfig;
use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::process::{Capabilities, FinalProcess, VERSION};
use shoal_run_dir::request::Bind;
use thiserror::Error;

use crate::caps::CapabilitySet;
use crate::container::spec::ContainerSpec;
use crate::host::HostFacts;
use crate::user::ResolvedUser;

pub use block_io::block_devices;
pub use devices::{HostDevice, host_devices};
pub use exec::{ExecInputs, build_exec};
pub use files::{HostFiles, NetworkFiles, network_files};
pub use kernel::KernelFacts;
pub use mounts::check_bind_sources;
pub(crate) use resources::{LimitInputs, check_limits};

/// OCI runtime specification version declared in the config.
const OCI_VERSION: &str = "1.0.2";
/// Docker's umask, independent of the daemon's own.
const UMASK: u32 = 0o022;

/// Host paths that the OCI spec refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecPaths {
    /// The directory that becomes `/`; the overlay is mounted there in the container's mount namespace.
    pub root: PathBuf,
    /// The container's cgroup path: absolute, never the root, and not shared.
    pub cgroup: PathBuf,
    /// The file bound to `/etc/hostname`.
    pub hostname: PathBuf,
    /// The file bound to `/etc/hosts`.
    pub hosts: PathBuf,
    /// The file bound to `/etc/resolv.conf`.
    pub resolv_conf: PathBuf,
    /// With cgroup v1, the directory in which `shoal-spawn` mounts the container's cgroup of each hierarchy,
    /// read-only. The container sees it as `/sys/fs/cgroup`.
    pub cgroup_stage: PathBuf,
    /// Another container's network namespace to join.
    pub network_namespace: Option<PathBuf>,
    /// Another container's PID namespace to join.
    pub pid_namespace: Option<PathBuf>,
    /// Another container's IPC namespace to join.
    pub ipc_namespace: Option<PathBuf>,
    /// Mount namespace of the container that owns the joined IPC namespace, which holds its `/dev/shm`.
    pub shm_namespace: Option<PathBuf>,
    /// The container's user namespace, if it is not the daemon's.
    pub user_namespace: Option<UserNamespace>,
    /// Directories of the spec's volumes, by name.
    pub volumes: BTreeMap<String, PathBuf>,
    /// Layers of the mounted images, topmost first, by the digest in the spec.
    pub images: BTreeMap<String, Vec<PathBuf>>,
    /// Major and minor numbers of the disks that have I/O limits.
    pub block_devices: BTreeMap<PathBuf, (u32, u32)>,
}

/// The user namespace of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserNamespace {
    pub range: IdRange,
    /// Another container's namespace to join. Otherwise `shoal-spawn` creates one.
    pub joined: Option<PathBuf>,
}

/// All inputs of [`build`].
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub spec: &'a ContainerSpec,
    pub image: &'a ImageConfig,
    /// `spec.user`, or else the image's user, resolved in the image together with `spec.groups`.
    pub user: &'a ResolvedUser,
    pub host: &'a HostFacts,
    pub kernel: KernelFacts,
    pub paths: &'a SpecPaths,
    /// The spec's devices, resolved on this host.
    pub devices: &'a [HostDevice],
}

impl Inputs<'_> {
    /// Returns whether root in the container is an ordinary user of the host.
    fn is_unprivileged(&self) -> bool {
        self.host.rootless || self.paths.user_namespace.is_some()
    }
}

/// The output of [`build`].
#[derive(Debug, Clone, PartialEq)]
pub struct BuiltSpec {
    /// For `libcontainer`: `config.json`.
    pub config: oci::Spec,
    /// For `shoal-spawn`: `process.json`.
    pub process: FinalProcess,
    /// For `shoal-spawn`: bind mount features that `libcontainer` does not implement.
    pub binds: Vec<Bind>,
}

/// The spec is invalid or cannot be satisfied on this host.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{field}: {message}")]
pub struct SpecError {
    /// The invalid field of the container spec, with its index if it is a list.
    pub field: String,
    /// What was expected, what was found, and how to fix it.
    pub message: String,
}

impl SpecError {
    pub(crate) fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
        }
    }
}

/// Builds the OCI config and the final process. An error names the offending field.
pub fn build(inputs: &Inputs<'_>) -> Result<BuiltSpec, SpecError> {
    unprivileged::check(inputs)?;
    let process = main_process(inputs)?;
    let (mounts, binds) = mounts::build_mounts(inputs)?;
    let mut config = oci::SpecBuilder::default()
        .version(OCI_VERSION)
        .root(
            oci::RootBuilder::default()
                .path(inputs.paths.root.clone())
                .readonly(inputs.spec.read_only_root)
                .build()
                .map_err(|error| SpecError::new("rootfs", error.to_string()))?,
        )
        .hostname(command::hostname(inputs.spec, inputs.host)?)
        .mounts(mounts)
        .process(setup_process(inputs, &process))
        .linux(linux::build(inputs)?)
        .build()
        .map_err(|error| SpecError::new("spec", error.to_string()))?;
    let annotations = inputs.spec.annotations.clone();
    config
        .set_annotations((!annotations.is_empty()).then(|| annotations.into_iter().collect()))
        .set_domainname(inputs.spec.domainname.clone());
    if inputs.spec.host_uts {
        config.set_hostname(None).set_domainname(None);
    }
    Ok(BuiltSpec {
        config,
        process,
        binds,
    })
}

/// Builds the container's main process.
fn main_process(inputs: &Inputs<'_>) -> Result<FinalProcess, SpecError> {
    let Inputs {
        spec, image, user, ..
    } = *inputs;
    let available = inputs.kernel.capabilities;
    let granted = CapabilitySet::resolve(&spec.cap_add, &spec.cap_drop, available)
        .map_err(|error| SpecError::new("cap_add, cap_drop", error.to_string()))?;
    // As in Docker, `cap_drop` has no effect on a privileged container.
    let granted = if spec.privileged { available } else { granted };
    let hostname = command::hostname(spec, inputs.host)?;
    Ok(FinalProcess {
        version: VERSION,
        args: command::args(spec, image)?,
        env: command::env(spec, image, &hostname, &user.home)?,
        cwd: command::workdir(spec, image)?,
        uid: user.uid,
        gid: user.gid,
        groups: user.groups.clone(),
        umask: UMASK,
        rlimits: resources::rlimits(&spec.limits)?,
        capabilities: capability_sets(user.uid, granted),
        no_new_privileges: spec.no_new_privileges,
        // Set by the caller, which knows the loaded profiles.
        apparmor: None,
        selinux: None,
        oom_score_adj: oom_score_adj(spec)?,
        init: spec.init,
        terminal: spec.tty,
        seccomp: spec.seccomp_profile.is_some() || !(spec.privileged || spec.seccomp_unconfined),
        seccomp_flags: 0,
        id_range: inputs
            .paths
            .user_namespace
            .as_ref()
            .map(|namespace| namespace.range),
    })
}

/// Returns the capability sets as Docker assigns them. Root holds the granted capabilities. Other users have
/// them only in the bounding set, where setuid programs or file capabilities can gain them. None are
/// inheritable (CVE-2022-24769).
fn capability_sets(uid: u32, granted: CapabilitySet) -> Capabilities {
    let held = if uid == 0 { granted.bits() } else { 0 };
    Capabilities {
        bounding: granted.bits(),
        effective: held,
        permitted: held,
        inheritable: 0,
        ambient: 0,
    }
}

/// Builds the process that `libcontainer` starts. It runs as root with the daemon's capabilities, because
/// `shoal-spawn` still has to load the seccomp filter, create the working directory and switch users.
fn setup_process(inputs: &Inputs<'_>, final_process: &FinalProcess) -> oci::Process {
    let all: oci::Capabilities = linux::oci_capabilities(inputs.kernel.capabilities);
    let mut capabilities = oci::LinuxCapabilities::default();
    capabilities
        .set_bounding(Some(all.clone()))
        .set_effective(Some(all.clone()))
        .set_permitted(Some(all))
        .set_inheritable(None)
        .set_ambient(None);
    let mut process = oci::Process::default();
    // Set every field, because the library's defaults include a limit of 1,024 files and `no_new_privs`.
    process
        .set_terminal(Some(final_process.terminal))
        .set_console_size(None)
        .set_user(oci::User::default())
        .set_args(Some(final_process.args.clone()))
        .set_command_line(None)
        .set_env(Some(final_process.env.clone()))
        .set_cwd(PathBuf::from("/"))
        .set_capabilities(Some(capabilities))
        .set_rlimits(None)
        .set_no_new_privileges(None)
        .set_apparmor_profile(None)
        .set_oom_score_adj(None)
        .set_selinux_label(None)
        .set_io_priority(None)
        .set_scheduler(None);
    process
}

fn oom_score_adj(spec: &ContainerSpec) -> Result<i32, SpecError> {
    let score = spec.oom_score_adj.unwrap_or(0);
    if (-1000..=1000).contains(&score) {
        Ok(score)
    } else {
        Err(SpecError::new(
            "oom_score_adj",
            format!("expected -1000 to 1000, found {score}"),
        ))
    }
}

#[cfg(test)]
mod tests;
