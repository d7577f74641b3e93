//! The container spec of a task: image, command, security options, mounts, limits and health check.
//!
//! The worker translates it for the runtime. A field at its default means the image's value or Docker's
//! default. Only the image digest is resolved here.

use crate::model::{
    Bytes, CdiDevices, CgroupSettings, ConsoleSize, CpuNanos, Labels, MacAddress, NetworkProbe,
    PROJECT_SEED_LABEL, PayloadUse, Sandbox, UserNamespace, project_digest, seccomp::Seccomp,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// Docker's default options of a tmpfs. Of two opposing options, the later one wins.
const TMPFS_DEFAULTS: &str = "noexec,nosuid,nodev,";

/// The configuration of a task's container. Workers store it as JSON, and fields that an older version did
/// not write take their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// The reference as the user wrote it.
    pub image: String,
    /// `sha256:…` of the OCI manifest, set when the service was created or updated.
    pub image_digest: Option<String>,
    /// Replaces the image's ENTRYPOINT (and its CMD) when present.
    pub command: Option<Vec<String>>,
    /// Replaces the image's CMD when present.
    pub args: Option<Vec<String>>,
    /// Environment variables. They override the image's.
    pub env: BTreeMap<String, String>,
    pub workdir: Option<String>,
    /// `name|uid[:group|gid]`.
    pub user: Option<String>,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    pub hostname: Option<String>,
    /// Labels on the container itself, not on the service.
    pub labels: Labels,
    pub mounts: Vec<Mount>,
    pub network: NetworkMode,
    /// The service whose network namespace is shared under `NetworkMode::Service`. In a `StackSpec` this is
    /// its name in the Compose file, and otherwise its full name in the cluster. A standalone container may
    /// also name a container of its node, by name or full id.
    pub network_service: Option<String>,
    pub limits: Limits,
    pub ulimits: BTreeMap<String, Ulimit>,
    pub sysctls: BTreeMap<String, String>,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub read_only: bool,
    pub init: bool,
    pub tty: bool,
    pub stdin_open: bool,
    pub no_new_privileges: bool,
    /// The stop signal's name (`SIGQUIT`) or number.
    pub stop_signal: Option<String>,
    /// Time between the stop signal and SIGKILL. Defaults to Docker's 10 s.
    pub stop_grace: Option<Duration>,
    pub health: Option<HealthCheck>,
    pub dns: DnsSpec,
    /// Extra /etc/hosts entries as (name, address). The address `host-gateway` means the host.
    pub extra_hosts: Vec<(String, String)>,
    pub oom_score_adj: i32,
    /// Size of /dev/shm. Defaults to Docker's 64 MiB.
    pub shm_size: Option<Bytes>,
    /// Secrets and configs.
    pub payloads: Vec<PayloadUse>,
    /// Grants all capabilities and devices and masks no paths, so root in the container is root on the host.
    pub privileged: bool,
    pub devices: Vec<Device>,
    pub cdi: CdiDevices,
    /// Device cgroup rules in the kernel's format: `c 42:* rmw`.
    pub device_rules: Vec<String>,
    /// Shares the host's PID namespace.
    pub host_pid: bool,
    pub ipc: IpcMode,
    /// Disables the seccomp filter.
    pub seccomp_unconfined: bool,
    /// Disables the masked and read-only paths under /proc and /sys.
    pub system_paths_unconfined: bool,
    /// The AppArmor profile, or `unconfined`. Defaults to Shoal's profile.
    pub apparmor: Option<String>,
    /// The CPUs that the container may use: `0-2,4`.
    pub cpuset: Option<String>,
    /// Relative CPU weight; the default is 1024.
    pub cpu_shares: Option<u64>,
    /// Limit on memory plus swap in bytes; -1 allows unlimited swap. Defaults to twice the memory limit.
    pub memory_swap: Option<i64>,
    /// Swappiness from 0 to 100. Ignored on cgroup v2.
    pub memory_swappiness: Option<u8>,
    /// Makes processes block at the memory limit instead of being killed. Ignored on cgroup v2.
    pub oom_kill_disable: bool,
    /// The domain name that qualifies the host name.
    pub domainname: Option<String>,
    /// OCI annotations.
    pub annotations: Labels,
    pub log: LogSpec,
    /// Commands run in order after the process has started. The task is running once all have succeeded.
    pub post_start: Vec<Hook>,
    /// Commands run in order before the stop signal. They count against the stop grace period.
    pub pre_stop: Vec<Hook>,
    /// The service whose PID namespace is shared, named as in `network_service`.
    pub pid_service: Option<String>,
    /// The service whose IPC namespace is shared, named as in `network_service`.
    pub ipc_service: Option<String>,
    pub block_io: BlockIo,
    /// MAC address of the first interface, unless its `NetworkUse` sets one.
    pub mac_address: Option<MacAddress>,
    /// A seccomp profile in Docker's JSON format. It replaces the default filter and also applies to
    /// privileged containers.
    pub seccomp_profile: Option<String>,
    pub cgroup: CgroupSettings,
    pub sandbox: Sandbox,
    /// Variables that are removed from the environment, even if the image sets them.
    pub unset_env: Vec<String>,
    /// The initial size of the terminal, if `tty` is set.
    pub console_size: Option<ConsoleSize>,
    /// Disables template expansion, so that `{{` in the environment and in mounts is ordinary text.
    pub literal: bool,
    /// Replaces the test of the health check.
    #[serde(default)]
    pub probe: Option<NetworkProbe>,
    /// Unset means the host's. The managers have already applied the cluster's default to a stored spec.
    pub user_namespace: Option<UserNamespace>,
    pub lifecycle: crate::model::ContainerLifecycle,
}

impl ContainerSpec {
    /// Sets the seccomp mode, replacing any earlier setting.
    pub fn set_seccomp(&mut self, choice: Seccomp) {
        self.seccomp_unconfined = choice == Seccomp::Unconfined;
        self.seccomp_profile = match choice {
            Seccomp::Profile(profile) => Some(profile),
            Seccomp::Builtin | Seccomp::Unconfined => None,
        };
    }

    /// Returns the service whose namespaces this container shares. All shared namespaces must come from the
    /// same service.
    pub fn shares_with(&self) -> Option<&str> {
        let named = [&self.network_service, &self.pid_service, &self.ipc_service];
        named.into_iter().flatten().next().map(String::as_str)
    }

    pub fn has_private_users(&self) -> bool {
        self.user_namespace == Some(UserNamespace::Private)
    }

    /// Returns the first option that needs the host's user namespace, as a compose file spells it.
    pub fn option_with_host_users(&self) -> Option<&'static str> {
        let options = [
            (self.privileged, "privileged"),
            (self.network == NetworkMode::Host, "network_mode: host"),
            (self.host_pid, "pid: host"),
            (self.ipc == IpcMode::Host, "ipc: host"),
            (self.sandbox.host_uts, "uts: host"),
            (
                self.sandbox.private_cgroup_namespace == Some(false),
                "cgroup: host",
            ),
        ];
        options
            .into_iter()
            .find_map(|(is_set, name)| is_set.then_some(name))
    }

    /// Returns the images that a node needs, with their digests if known: the container's image first, then
    /// mounted images and those that provide a volume's initial contents.
    pub fn images(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let main = (self.image.as_str(), self.image_digest.as_deref());
        let mounts = self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Image { image, digest, .. } => Some((image.as_str(), digest.as_deref())),
            MountSource::Volume { .. } => mount.source.seed().map(|seed| (seed, project_digest(seed))),
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
        });
        std::iter::once(main).chain(mounts)
    }

    /// Returns the volume plugins that the mounts name, as nodes report them: without the tag `latest`.
    pub fn volume_plugins(&self) -> BTreeSet<String> {
        let names = self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume { driver, .. } => Some(driver.name.as_str()),
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
        });
        let plugins = names.filter(|name| !matches!(*name, "" | "local"));
        plugins
            .map(|name| name.strip_suffix(":latest").unwrap_or(name).to_owned())
            .collect()
    }

    /// Returns the mounted images with mutable references to their digests.
    pub fn mounted_images_mut(&mut self) -> impl Iterator<Item = (&str, &mut Option<String>)> {
        self.mounts
            .iter_mut()
            .filter_map(|mount| match &mut mount.source {
                MountSource::Image { image, digest, .. } => Some((image.as_str(), digest)),
                MountSource::Bind { .. } | MountSource::Volume { .. } | MountSource::Tmpfs { .. } => None,
            })
    }
}

/// Block I/O weights and limits. An unset limit means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIo {
    /// Relative block I/O weight, from 10 to 1000. Ignored if the kernel has no I/O scheduler that supports
    /// weights.
    pub weight: Option<u16>,
    /// Per-device settings, by device path on the node.
    pub devices: BTreeMap<String, DeviceIo>,
}

/// Block I/O weight and limits for one device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceIo {
    /// Overrides the container's weight.
    pub weight: Option<u16>,
    /// Read limit in bytes per second.
    pub read_bps: Option<u64>,
    /// Write limit in bytes per second.
    pub write_bps: Option<u64>,
    /// Read limit in operations per second.
    pub read_iops: Option<u64>,
    /// Write limit in operations per second.
    pub write_iops: Option<u64>,
}

/// Log rotation limits. Unset fields use the node's defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// Size at which a log file is rotated.
    pub max_size: Option<Bytes>,
    /// Number of files kept, including the current one; at least 1.
    pub max_files: Option<u32>,
}

/// A Compose lifecycle hook: a command executed in the running container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hook {
    /// The program and its arguments, executed without a shell.
    pub command: Vec<String>,
    /// `name|uid[:group|gid]`; the container's user if absent.
    pub user: Option<String>,
    /// Runs the command with all capabilities.
    pub privileged: bool,
    /// The container's working directory if absent.
    pub workdir: Option<String>,
    /// Added to the container's environment.
    pub env: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    /// An absolute path in the container.
    pub target: String,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    /// An absolute host path. If it is missing, the task is rejected unless `create` is set.
    Bind {
        path: String,
        create: bool,
        #[serde(default)]
        propagation: Propagation,
        #[serde(default)]
        recursive: BindRecursive,
    },
    /// A volume on the node. Without a name it is anonymous and is removed with the task.
    Volume {
        name: Option<String>,
        no_copy: bool,
        /// The directory in the volume to mount; the whole volume if unset.
        #[serde(default)]
        subpath: Option<String>,
        /// The driver and options used if the volume has to be created.
        #[serde(default)]
        driver: VolumeDriver,
        #[serde(default)]
        labels: Labels,
    },
    Tmpfs {
        size: Option<Bytes>,
        mode: Option<u32>,
    },
    /// The files of an image, mounted read-only.
    Image {
        /// The reference as the user wrote it.
        image: String,
        /// As `ContainerSpec::image_digest`.
        digest: Option<String>,
        /// The file or directory in the image to mount; the whole image if unset.
        subpath: Option<String>,
    },
}

impl MountSource {
    /// Creates a bind mount with Docker's defaults.
    pub fn bind(path: impl Into<String>, create: bool) -> Self {
        Self::Bind {
            path: path.into(),
            create,
            propagation: Propagation::default(),
            recursive: BindRecursive::default(),
        }
    }

    /// Returns the image of uploaded project files that provides this volume's initial contents, if any.
    pub fn seed(&self) -> Option<&str> {
        let Self::Volume { labels, .. } = self else {
            return None;
        };
        let seed = labels.get(PROJECT_SEED_LABEL)?;
        project_digest(seed).map(|_| seed.as_str())
    }

    /// Creates a tmpfs with comma-separated mount options, which `Tmpfs` cannot hold. It is stored as an
    /// anonymous volume, a form that workers of every release can mount.
    pub fn tmpfs_with_options(options: &str) -> Self {
        let options = format!("{TMPFS_DEFAULTS}{options}");
        let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", options.as_str())];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self::Volume {
            name: None,
            no_copy: true,
            subpath: None,
            driver: VolumeDriver {
                name: String::new(),
                options: options.into(),
            },
            labels: Labels::new(),
        }
    }

    /// Returns the options of a mount that `tmpfs_with_options` created.
    pub fn tmpfs_options(&self) -> Option<&str> {
        let Self::Volume { driver, .. } = self else {
            return None;
        };
        let options = driver.options.get("o")?.strip_prefix(TMPFS_DEFAULTS)?;
        (*self == Self::tmpfs_with_options(options)).then_some(options)
    }

    /// Creates a mount of a whole local volume.
    pub fn volume(name: Option<String>, no_copy: bool) -> Self {
        Self::Volume {
            name,
            no_copy,
            subpath: None,
            driver: VolumeDriver::default(),
            labels: Labels::new(),
        }
    }
}

/// Mount propagation of a bind mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Propagation {
    #[default]
    Private,
    /// Mounts on the host propagate into the container.
    Slave,
    /// Mounts propagate in both directions.
    Shared,
}

/// How a bind mount treats submounts of its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindRecursive {
    /// Submounts are included, and are read-only if the bind is.
    #[default]
    Enabled,
    /// Submounts are excluded.
    Disabled,
    /// Submounts are included, and stay writable in a read-only bind.
    Writable,
    /// Submounts are included and read-only. The bind must be read-only and private, so that no writable
    /// submount appears later.
    Readonly,
}

/// A volume's driver and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDriver {
    /// Empty for `local`, which every node has.
    pub name: String,
    /// Driver options. `local` accepts `type`, `device` and `o`, as in mount(8).
    pub options: BTreeMap<String, String>,
}

impl VolumeDriver {
    /// Returns the host directory that these options of the `local` driver bind, if `o` has `bind` or `rbind`.
    pub fn bound_dir(options: &BTreeMap<String, String>) -> Option<&String> {
        let is_bind = options
            .get("o")?
            .split(',')
            .any(|flag| matches!(flag, "bind" | "rbind"));
        if is_bind { options.get("device") } else { None }
    }
}

/// A device of the host that the container may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub host_path: String,
    pub path: String,
    /// Any combination of `r`, `w` and `m` (mknod).
    pub permissions: String,
}

/// The container's IPC namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IpcMode {
    /// A private namespace.
    #[default]
    Private,
    Host,
    /// A private namespace without /dev/shm.
    None,
}

/// DNS settings for names outside the cluster. Empty fields use the host's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsSpec {
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// As in resolv.conf: `ndots:2`.
    pub options: Vec<String>,
}

/// The container's network mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NetworkMode {
    /// Attached to the networks in the task spec, or to `ingress` if it lists none.
    #[default]
    Networks,
    /// The host's network namespace.
    Host,
    /// Only a loopback device.
    None,
    /// The network namespace of a `network_service` container, on that container's node.
    Service,
}

/// Upper bounds, enforced by the node's cgroups. Absent means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub cpu: Option<CpuNanos>,
    pub memory: Option<Bytes>,
    /// Absent means the cluster's default, and 0 means unlimited.
    pub pids: Option<u64>,
}

impl Limits {
    /// Converts a limit on processes as users write it: 0 for the cluster's default, and -1 for none.
    pub fn pids_from_number(number: i64) -> Option<u64> {
        (number != 0).then(|| u64::try_from(number).unwrap_or(0))
    }
}

/// A soft and a hard resource limit of the process, in the unit of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    pub soft: u64,
    pub hard: u64,
}

/// A health check; absent fields take the image's value, then Docker's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub test: Option<HealthTest>,
    /// Default 30 s.
    pub interval: Option<Duration>,
    /// Default 30 s.
    pub timeout: Option<Duration>,
    /// Default 0 s.
    pub start_period: Option<Duration>,
    /// Default 5 s.
    pub start_interval: Option<Duration>,
    /// Default 3.
    pub retries: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthTest {
    /// Disables the image's health check.
    None,
    /// Executed directly.
    Cmd(Vec<String>),
    /// Run by the container's `/bin/sh -c`.
    CmdShell(String),
}
