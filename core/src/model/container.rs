//! What a task's container shall be: image, program, confinement, mounts, limits, health.
//!
//! The worker translates this for the runtime. A field at its default means "what the image says" or
//! "what Docker does"; nothing here is resolved but the image's digest.

use super::{
    Bytes, CdiDevices, CpuNanos, Labels, MacAddress, PROJECT_SEED_LABEL, PayloadUse, project_digest,
};
use crate::seccomp::Seccomp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// A label of a container whose program is not started before a client is attached to it, as `docker run` does.
pub const AWAITS_CLIENT: &str = "shoal.awaits-client";

/// Workers keep it as JSON: what an older version wrote lacks the newer fields.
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
    /// Later entries win over the image's.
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
    /// With `NetworkMode::Service`: the service, by its stored name; in a stack's spec by its name there.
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
    /// A name (`SIGQUIT`) or number.
    pub stop_signal: Option<String>,
    /// How long after the stop signal SIGKILL follows; Docker's 10 s when absent.
    pub stop_grace: Option<Duration>,
    pub health: Option<HealthCheck>,
    pub dns: DnsSpec,
    /// Extra lines of /etc/hosts: name to address; `host-gateway` is the host.
    pub extra_hosts: Vec<(String, String)>,
    pub oom_score_adj: i32,
    /// Size of /dev/shm; Docker's 64 MiB when absent.
    pub shm_size: Option<Bytes>,
    /// Secrets and configs.
    pub payloads: Vec<PayloadUse>,
    /// Every capability and device, and nothing masked: the container's root is the host's.
    pub privileged: bool,
    pub devices: Vec<Device>,
    pub cdi: CdiDevices,
    /// As the kernel writes them: `c 42:* rmw`.
    pub device_rules: Vec<String>,
    /// It sees the processes of the host.
    pub host_pid: bool,
    pub ipc: IpcMode,
    /// Without the filter of system calls.
    pub seccomp_unconfined: bool,
    /// The files of /proc and /sys that are masked or read-only elsewhere are as the kernel has them.
    pub system_paths_unconfined: bool,
    /// The AppArmor profile, or `unconfined`; absent: Shoal's own.
    pub apparmor: Option<String>,
    /// The cpus it may use: `0-2,4`.
    pub cpuset: Option<String>,
    /// Its share of busy cpus beside other containers' 1024.
    pub cpu_shares: Option<u64>,
    /// Bytes of memory and swap together; -1 is all the swap there is. Absent: twice the limit of memory.
    pub memory_swap: Option<i64>,
    /// From 0 to 100: how readily the kernel swaps its memory out. Control groups v2 have no such setting, and ignore it.
    pub memory_swappiness: Option<u8>,
    /// Processes wait for memory at the limit instead of being killed. Control groups v2 have no such setting, and ignore it.
    pub oom_kill_disable: bool,
    /// The domain of its host name.
    pub domainname: Option<String>,
    /// Notes for people and other programs, as those of an OCI container.
    pub annotations: Labels,
    pub log: LogSpec,
    /// Commands run one after the other once the program has started; the task runs when all have succeeded.
    pub post_start: Vec<Hook>,
    /// Commands run one after the other before the stop signal, within the same grace period.
    pub pre_stop: Vec<Hook>,
    /// The service whose processes it sees, named as in `network_service`.
    pub pid_service: Option<String>,
    /// The service whose shared memory, semaphores and message queues it has, named as in `network_service`.
    pub ipc_service: Option<String>,
    pub block_io: BlockIo,
    /// The hardware address of its first link, unless the network's use names one.
    pub mac_address: Option<MacAddress>,
    /// A profile in Docker's JSON format that replaces the default filter of system calls, in a privileged container too.
    pub seccomp_profile: Option<String>,
}

impl ContainerSpec {
    /// Whether it has a seccomp profile or a bind that is not plainly recursive. Programs of entry format 10 know neither.
    pub fn needs_format_11(&self) -> bool {
        let is_special = |mount: &Mount| matches!(mount.source, MountSource::Bind { recursive, .. } if recursive != BindRecursive::Enabled);
        self.seccomp_profile.is_some() || self.mounts.iter().any(is_special)
    }

    /// Chooses the filter of system calls, in the place of an earlier choice.
    pub fn set_seccomp(&mut self, choice: Seccomp) {
        self.seccomp_unconfined = choice == Seccomp::Unconfined;
        self.seccomp_profile = match choice {
            Seccomp::Profile(profile) => Some(profile),
            Seccomp::Builtin | Seccomp::Unconfined => None,
        };
    }

    /// The service whose containers it shares namespaces with: one at most, whatever is shared.
    pub fn shares_with(&self) -> Option<&str> {
        let named = [&self.network_service, &self.pid_service, &self.ipc_service];
        named.into_iter().flatten().next().map(String::as_str)
    }

    /// The images that a node needs for it, each with its digest where that is known: its own first, then those that it
    /// mounts or that seed its volumes.
    pub fn images(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let own = (self.image.as_str(), self.image_digest.as_deref());
        let mounts = self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Image { image, digest, .. } => Some((image.as_str(), digest.as_deref())),
            MountSource::Volume { .. } => mount.source.seed().map(|seed| (seed, project_digest(seed))),
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
        });
        std::iter::once(own).chain(mounts)
    }

    /// The images that it mounts, with the places of their digests.
    pub fn mounted_images_mut(&mut self) -> impl Iterator<Item = (&str, &mut Option<String>)> {
        self.mounts
            .iter_mut()
            .filter_map(|mount| match &mut mount.source {
                MountSource::Image { image, digest, .. } => Some((image.as_str(), digest)),
                MountSource::Bind { .. } | MountSource::Volume { .. } | MountSource::Tmpfs { .. } => None,
            })
    }
}

/// How a container reads and writes block devices. Absent limits are unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIo {
    /// Its share of busy devices beside other containers', from 10 to 1000. Passed over where the kernel has no scheduler
    /// that knows weights.
    pub weight: Option<u16>,
    /// By the path of the device on the node.
    pub devices: BTreeMap<String, DeviceIo>,
}

/// The same for one device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceIo {
    /// In the place of the container's weight.
    pub weight: Option<u16>,
    /// Bytes a second.
    pub read_bps: Option<u64>,
    /// Bytes a second.
    pub write_bps: Option<u64>,
    /// Operations a second.
    pub read_iops: Option<u64>,
    /// Operations a second.
    pub write_iops: Option<u64>,
}

/// How much of its log the node keeps; absent fields take the node's own bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// Of one file before another is begun.
    pub max_size: Option<Bytes>,
    /// With the one that is written, at least 1.
    pub max_files: Option<u32>,
}

/// A lifecycle hook of the Compose specification: a command run in the container, beside its program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hook {
    /// The program and its arguments; no shell reads them.
    pub command: Vec<String>,
    /// `name|uid[:group|gid]`; the container's user if absent.
    pub user: Option<String>,
    /// With every capability.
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
    /// An absolute path on the host; a missing one rejects the task unless it may be created.
    Bind {
        path: String,
        create: bool,
        #[serde(default)]
        propagation: Propagation,
        #[serde(default)]
        recursive: BindRecursive,
    },
    /// A volume of the node; `None` is an anonymous one that goes with the task.
    Volume {
        name: Option<String>,
        no_copy: bool,
        /// The folder in the volume that is mounted; all of it if absent.
        #[serde(default)]
        subpath: Option<String>,
        /// What the volume is made with, if it is not there yet.
        #[serde(default)]
        driver: VolumeDriver,
        #[serde(default)]
        labels: Labels,
    },
    Tmpfs {
        size: Option<Bytes>,
        mode: Option<u32>,
    },
    /// The files of an image, which no container can change.
    Image {
        /// The reference as the user wrote it.
        image: String,
        /// As `ContainerSpec::image_digest`.
        digest: Option<String>,
        /// The file or folder in the image that is mounted; all of it if absent.
        subpath: Option<String>,
    },
}

impl MountSource {
    /// A bind mount as Docker makes it unless more is said.
    pub fn bind(path: impl Into<String>, create: bool) -> Self {
        Self::Bind {
            path: path.into(),
            create,
            propagation: Propagation::default(),
            recursive: BindRecursive::default(),
        }
    }

    /// Returns the project image that fills this volume when it is created.
    pub fn seed(&self) -> Option<&str> {
        let Self::Volume { labels, .. } = self else {
            return None;
        };
        let seed = labels.get(PROJECT_SEED_LABEL)?;
        project_digest(seed).map(|_| seed.as_str())
    }

    /// The whole of a local volume.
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

/// Which mounts made later below a bind mount are seen on its other side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Propagation {
    #[default]
    Private,
    /// The container sees the host's.
    Slave,
    /// Both see the other's.
    Shared,
}

/// What a bind mount does with the mounts below its source (submounts).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindRecursive {
    /// They are included, and read-only if the bind is.
    #[default]
    Enabled,
    /// They are left out.
    Disabled,
    /// They are included, and stay writable in a read-only bind.
    Writable,
    /// They are included and read-only. The bind must be read-only and private, so that no writable one appears later.
    Readonly,
}

impl BindRecursive {
    /// The values of Docker's `bind-recursive`.
    pub const WORDS: [(&str, Self); 4] = [
        ("enabled", Self::Enabled),
        ("disabled", Self::Disabled),
        ("writable", Self::Writable),
        ("readonly", Self::Readonly),
    ];
}

/// How a volume is made and mounted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDriver {
    /// Empty for `local`, which every node has.
    pub name: String,
    /// `local` knows `type`, `device` and `o`, as mount(8) does.
    pub options: BTreeMap<String, String>,
}

impl VolumeDriver {
    /// Returns the host directory that these options of the `local` driver bind, if `o` has `bind` or `rbind`.
    pub fn bound_dir(options: &BTreeMap<String, String>) -> Option<&String> {
        let is_bind = options
            .get("o")?
            .split(',')
            .any(|flag| matches!(flag, "bind" | "rbind"));
        options.get("device").filter(|_| is_bind)
    }
}

/// A device of the host that the container may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub host_path: String,
    pub path: String,
    /// Some of `r`, `w` and `m` (mknod).
    pub permissions: String,
}

/// Whose shared memory and semaphores the container has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IpcMode {
    /// Its own.
    #[default]
    Private,
    Host,
}

/// How the container resolves names that are not the cluster's; empty fields take the host's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsSpec {
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// As in resolv.conf: `ndots:2`.
    pub options: Vec<String>,
}

/// Which network the container has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NetworkMode {
    /// The cluster's networks that the task's spec names; where it names none, `ingress`.
    #[default]
    Networks,
    /// The host's own.
    Host,
    /// A loopback device and nothing else.
    None,
    /// That of a container of `network_service`, on the node where that one runs.
    Service,
}

/// Upper bounds, enforced by the node's cgroups. Absent means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub cpu: Option<CpuNanos>,
    pub memory: Option<Bytes>,
    pub pids: Option<u64>,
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
    /// Switches the image's check off.
    None,
    /// Run as it is.
    Cmd(Vec<String>),
    /// Run by the container's `/bin/sh -c`.
    CmdShell(String),
}
