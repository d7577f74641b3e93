//! The container spec: fully resolved and independent of any cluster concept.
//!
//! The worker builds it and the runtime stores it in the run directory. It is immutable once the container is
//! created.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::device::Device;
use super::id::ContainerId;
use super::limits::{Limits, LogLimits};
use super::mount::Mount;
use super::signal::Signal;
use crate::exec::TerminalSize;
use crate::payloads::PayloadFile;
use crate::volumes::VolumeSpec;

/// The desired configuration of a container. Fields that are `None` or empty default to the image's values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Chosen by the caller. Creating the same ID with the same spec again is a no-op.
    pub id: ContainerId,
    /// The image that provides the root file system.
    pub image: PinnedImage,
    /// ID of a persistent writable layer. The layer survives the container's removal and is reused by the
    /// next container that names it. If `None`, the container's files are removed with it.
    #[serde(default)]
    pub layer: Option<ContainerId>,
    /// Whether the persistent layer is removed when the container exits. If so, its files need not be synced
    /// to disk.
    #[serde(default)]
    pub auto_remove: bool,
    /// Caller-defined labels, returned by `list`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// As in Docker, defaults to the host's name on the host network, and to the first 12 characters of the
    /// ID otherwise.
    #[serde(default)]
    pub hostname: Option<String>,
    /// The domain name that goes with `hostname`.
    #[serde(default)]
    pub domainname: Option<String>,
    /// Replaces the image's entrypoint. As in Docker, this also discards the image's command.
    #[serde(default)]
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    #[serde(default)]
    pub command: Option<Vec<String>>,
    /// Added to the image's environment. The last value for a name wins.
    #[serde(default)]
    pub env: Vec<(String, String)>,
    /// Absolute working directory, created if missing.
    #[serde(default)]
    pub workdir: Option<String>,
    /// `user`, `uid`, `user:group` or `uid:gid`, resolved inside the image.
    #[serde(default)]
    pub user: Option<String>,
    /// Supplementary groups by name or GID, resolved inside the image.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Mounts in addition to the default ones.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// Specs, by name, for creating the volumes in `mounts` that do not exist yet.
    #[serde(default)]
    pub volumes: BTreeMap<String, VolumeSpec>,
    /// The network mode.
    pub network: Network,
    /// A running container whose network namespace, names and addresses are shared. Overrides `network`.
    #[serde(default)]
    pub network_of: Option<ContainerId>,
    /// A running container whose PID namespace is shared.
    #[serde(default)]
    pub pid_of: Option<ContainerId>,
    /// A running container whose IPC namespace is shared.
    #[serde(default)]
    pub ipc_of: Option<ContainerId>,
    /// Addresses that the hostname maps to in `/etc/hosts`. Only used with [`Network::Private`].
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Resource limits.
    #[serde(default)]
    pub limits: Limits,
    /// Capabilities added to Docker's default set (`NET_ADMIN`, `CAP_NET_ADMIN`, `ALL`).
    #[serde(default)]
    pub cap_add: Vec<String>,
    /// Capabilities to drop.
    #[serde(default)]
    pub cap_drop: Vec<String>,
    /// Whether the root file system is read-only.
    #[serde(default)]
    pub read_only_root: bool,
    /// Whether to run a minimal init as PID 1, which forwards signals and reaps orphans.
    #[serde(default)]
    pub init: bool,
    /// Whether to allocate a terminal. It merges stdout and stderr, and attached clients can write to it.
    #[serde(default)]
    pub tty: bool,
    /// Initial terminal size. If `None`, the size is unset, as in Docker.
    #[serde(default)]
    pub terminal_size: Option<TerminalSize>,
    /// Whether stdin stays open for attached clients until it is closed explicitly. Otherwise stdin is
    /// `/dev/null`.
    #[serde(default)]
    pub stdin_open: bool,
    /// Defaults to the image's stop signal, or SIGTERM.
    #[serde(default)]
    pub stop_signal: Option<Signal>,
    /// Grace period between the stop signal and SIGKILL. Only stored here: the caller performs the stop.
    #[serde(default)]
    pub stop_grace: Option<Duration>,
    /// Secrets and configs. Their contents are passed separately.
    #[serde(default)]
    pub payloads: Vec<PayloadFile>,
    /// Namespaced kernel parameters.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// DNS settings and extra hosts.
    #[serde(default)]
    pub dns: Dns,
    /// OOM score adjustment, from -1000 to 1000.
    #[serde(default)]
    pub oom_score_adj: Option<i32>,
    /// Whether to set `no_new_privs`.
    #[serde(default)]
    pub no_new_privileges: bool,
    /// Grants all capabilities and devices, and disables path masking and seccomp. Equivalent to root on the
    /// host.
    #[serde(default)]
    pub privileged: bool,
    /// Host devices in addition to the default ones.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// CDI devices by fully qualified name: `vendor.com/class=name`.
    #[serde(default)]
    pub cdi_devices: Vec<String>,
    /// Additional device cgroup rules in the kernel's syntax, such as `c 42:* rmw`.
    #[serde(default)]
    pub device_rules: Vec<String>,
    /// Whether to share the host's PID namespace.
    #[serde(default)]
    pub host_pid: bool,
    /// Whether to share the host's IPC namespace.
    #[serde(default)]
    pub host_ipc: bool,
    /// Whether seccomp filtering is disabled.
    #[serde(default)]
    pub seccomp_unconfined: bool,
    /// A profile in Docker's JSON format that replaces the default one. It applies to a privileged container too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp_profile: Option<String>,
    /// Whether to leave the normally masked or read-only paths in /proc and /sys unrestricted.
    #[serde(default)]
    pub system_paths_unconfined: bool,
    /// An AppArmor profile name, or `unconfined`. Defaults to Shoal's profile, or to none for a privileged
    /// container.
    #[serde(default)]
    pub apparmor: Option<String>,
    /// Log rotation limits.
    #[serde(default)]
    pub log_limits: LogLimits,
    /// Variables that are removed from the default and the image's environment.
    #[serde(default)]
    pub unset_env: Vec<String>,
    /// OCI annotations, which hooks can read.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Whether to share the host's UTS namespace.
    #[serde(default)]
    pub host_uts: bool,
    /// Whether to create a cgroup namespace. As in Docker, the default is to do so only with cgroup v2.
    #[serde(default)]
    pub private_cgroup_namespace: Option<bool>,
    /// Whether root in the container is an unprivileged user of the host. The container gets its own user namespace,
    /// or that of the container whose other namespaces it shares. A rootless daemon's containers need no further one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub user_namespace: bool,
    /// Whether to omit `/dev/shm`.
    #[serde(default)]
    pub without_shm: bool,
    /// Replaces the default masked paths, even in a privileged container.
    #[serde(default)]
    pub masked_paths: Option<Vec<String>>,
    /// Replaces the default read-only paths, even in a privileged container.
    #[serde(default)]
    pub read_only_paths: Option<Vec<String>>,
    /// Whether to create `/.dockerenv` and `/etc/mtab`, which programs expect in a container.
    #[serde(default)]
    pub marker_files: bool,
}

/// An image reference together with the digest that it resolved to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedImage {
    /// The reference as the user wrote it.
    pub reference: String,
    /// The digest of its manifest (`sha256:…`).
    pub digest: String,
}

/// A container's network mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's network namespace.
    Host,
    /// A network namespace with a loopback device only.
    None,
    /// A new network namespace that uses the DNS server at 127.0.0.11. It has only a loopback device until
    /// the caller adds interfaces, between create and start.
    Private,
}

/// Contents of `/etc/resolv.conf` and `/etc/hosts`. Empty fields fall back to the host's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// Name servers. A [`Network::Private`] container queries only 127.0.0.11, which the caller configures to
    /// forward to these.
    pub servers: Vec<String>,
    /// Search domains; `.` alone for none.
    pub search: Vec<String>,
    /// Resolver options. A [`Network::Private`] container gets `ndots:0` unless they set `ndots`.
    pub options: Vec<String>,
    /// Extra `/etc/hosts` entries, as (name, address).
    pub extra_hosts: Vec<(String, String)>,
}

impl ContainerSpec {
    /// Returns whether the container's writable layer has to survive a power failure.
    pub(crate) fn is_durable(&self) -> bool {
        self.layer.is_some() && !self.auto_remove
    }

    /// Creates a spec with default values for all other fields.
    pub fn new(id: ContainerId, image: PinnedImage, network: Network) -> Self {
        Self {
            id,
            image,
            layer: None,
            auto_remove: false,
            labels: BTreeMap::new(),
            hostname: None,
            domainname: None,
            entrypoint: None,
            command: None,
            env: Vec::new(),
            workdir: None,
            user: None,
            groups: Vec::new(),
            mounts: Vec::new(),
            volumes: BTreeMap::new(),
            network,
            network_of: None,
            pid_of: None,
            ipc_of: None,
            addresses: Vec::new(),
            limits: Limits::default(),
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            read_only_root: false,
            init: false,
            tty: false,
            terminal_size: None,
            stdin_open: false,
            stop_signal: None,
            stop_grace: None,
            payloads: Vec::new(),
            sysctls: BTreeMap::new(),
            dns: Dns::default(),
            oom_score_adj: None,
            no_new_privileges: false,
            privileged: false,
            devices: Vec::new(),
            cdi_devices: Vec::new(),
            device_rules: Vec::new(),
            host_pid: false,
            host_ipc: false,
            seccomp_unconfined: false,
            seccomp_profile: None,
            system_paths_unconfined: false,
            apparmor: None,
            log_limits: LogLimits::default(),
            unset_env: Vec::new(),
            annotations: BTreeMap::new(),
            host_uts: false,
            private_cgroup_namespace: None,
            user_namespace: false,
            without_shm: false,
            masked_paths: None,
            read_only_paths: None,
            marker_files: false,
        }
    }

    /// Returns the names of the volumes that the container mounts.
    pub fn volume_names(&self) -> impl Iterator<Item = &str> {
        self.mounts
            .iter()
            .filter(|m| m.kind == super::mount::MountKind::Volume)
            .map(|m| m.source.as_str())
    }

    /// Returns the digests of the images that the container mounts or that seed its volumes.
    pub fn mounted_images(&self) -> impl Iterator<Item = &str> {
        let mounts = self.mounts.iter();
        let seeds = self.volumes.values().filter_map(|volume| volume.seed.as_ref());
        mounts
            .filter(|mount| mount.kind == super::mount::MountKind::Image)
            .map(|mount| mount.source.as_str())
            .chain(seeds.map(|seed| seed.image.as_str()))
    }
}
