//! What the caller wants run: complete, resolved, and free of anything that belongs to a cluster.
//!
//! Made by the worker, kept in the run directory; never changed once a container is created from it.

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

/// One container, as its caller wants it. Fields that are `None` or empty take the image's word.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Chosen by the caller; creating the same id with the same spec again changes nothing.
    pub id: ContainerId,
    /// What its file system is made of.
    pub image: PinnedImage,
    /// What it writes is kept under this id when it is removed, and found again by the next container that names it. Without
    /// one its files go with it.
    #[serde(default)]
    pub layer: Option<ContainerId>,
    /// Whether its layer is removed when it ends, so that its files need no syncs.
    #[serde(default)]
    pub auto_remove: bool,
    /// The caller's own marks, given back by `list`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Default, as Docker's: on the host's network the host's, else the first twelve characters of the id.
    #[serde(default)]
    pub hostname: Option<String>,
    /// The domain of its host name.
    #[serde(default)]
    pub domainname: Option<String>,
    /// Replaces the image's entrypoint, and then its command too, as Docker does.
    #[serde(default)]
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    #[serde(default)]
    pub command: Option<Vec<String>>,
    /// Added to the image's environment; the last of a name wins.
    #[serde(default)]
    pub env: Vec<(String, String)>,
    /// Absolute; made if it does not exist.
    #[serde(default)]
    pub workdir: Option<String>,
    /// `user`, `uid`, `user:group` or `uid:gid`, resolved inside the image.
    #[serde(default)]
    pub user: Option<String>,
    /// Further groups, by name or number, resolved inside the image.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Mounts beyond the ones that every container gets.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// What the volumes of `mounts` are made with, by name, if they are not there yet.
    #[serde(default)]
    pub volumes: BTreeMap<String, VolumeSpec>,
    /// Which network it sees.
    pub network: Network,
    /// The running container whose network it shares, with its names and addresses; `network` does not count then.
    #[serde(default)]
    pub network_of: Option<ContainerId>,
    /// The running container whose processes it sees.
    #[serde(default)]
    pub pid_of: Option<ContainerId>,
    /// The running container whose shared memory, semaphores and message queues it has.
    #[serde(default)]
    pub ipc_of: Option<ContainerId>,
    /// The addresses that its host name stands for in its `/etc/hosts`; of a [`Network::Private`] only.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// What it may use.
    #[serde(default)]
    pub limits: Limits,
    /// Capabilities beyond Docker's default ones (`NET_ADMIN`, `CAP_NET_ADMIN`, `ALL`).
    #[serde(default)]
    pub cap_add: Vec<String>,
    /// Capabilities taken away.
    #[serde(default)]
    pub cap_drop: Vec<String>,
    /// Whether its root file system may not be written.
    #[serde(default)]
    pub read_only_root: bool,
    /// Whether a small init is process 1, which passes signals on to the program and reaps what it leaves.
    #[serde(default)]
    pub init: bool,
    /// Whether it gets a terminal; stdout and stderr are then one stream, and whoever attaches can write to it.
    #[serde(default)]
    pub tty: bool,
    /// The size of its terminal when its program starts; without one it has none, as Docker's.
    #[serde(default)]
    pub terminal_size: Option<TerminalSize>,
    /// Whether its standard input stays open for those who attach, until it is closed; else it reads from `/dev/null`.
    #[serde(default)]
    pub stdin_open: bool,
    /// Default: the image's, else SIGTERM.
    #[serde(default)]
    pub stop_signal: Option<Signal>,
    /// How long it has to end by that signal before it is killed. Kept for its caller, who stops it.
    #[serde(default)]
    pub stop_grace: Option<Duration>,
    /// Its secrets and configs. Their contents are given apart from this.
    #[serde(default)]
    pub payloads: Vec<PayloadFile>,
    /// Namespaced kernel settings.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// Name servers and hosts beyond the host's own.
    #[serde(default)]
    pub dns: Dns,
    /// -1000 to 1000.
    #[serde(default)]
    pub oom_score_adj: Option<i32>,
    /// Whether no program may gain privileges.
    #[serde(default)]
    pub no_new_privileges: bool,
    /// Every capability and every device, nothing masked and no filter: its root is the host's.
    #[serde(default)]
    pub privileged: bool,
    /// Devices of the host beyond the ones that every container has.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// Devices by their full names in the host's CDI files: `vendor.com/class=name`.
    #[serde(default)]
    pub cdi_devices: Vec<String>,
    /// Further devices that it may use once it has a file for them, as the kernel writes such rules: `c 42:* rmw`.
    #[serde(default)]
    pub device_rules: Vec<String>,
    /// Whether it sees the processes of the host.
    #[serde(default)]
    pub host_pid: bool,
    /// Whether it has the shared memory, semaphores and message queues of the host.
    #[serde(default)]
    pub host_ipc: bool,
    /// Whether its system calls are not filtered.
    #[serde(default)]
    pub seccomp_unconfined: bool,
    /// A profile in Docker's JSON format that replaces the default one. It applies to a privileged container too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp_profile: Option<String>,
    /// Whether the files of /proc and /sys that are masked or read-only elsewhere are as the kernel has them.
    #[serde(default)]
    pub system_paths_unconfined: bool,
    /// The AppArmor profile of its processes, or `unconfined`. Default: Shoal's own, and none if it is privileged.
    #[serde(default)]
    pub apparmor: Option<String>,
    /// How much log is kept.
    #[serde(default)]
    pub log_limits: LogLimits,
}

/// An image by what it was called and what it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedImage {
    /// What the user called it.
    pub reference: String,
    /// The digest of its manifest (`sha256:…`).
    pub digest: String,
}

/// Which network a container sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's own.
    Host,
    /// A network namespace with a loopback device only.
    None,
    /// A network namespace that the caller gives links between the creation and the start of the container, and whose
    /// names are answered at 127.0.0.11; with a loopback device only until then.
    Private,
}

/// What goes into `/etc/resolv.conf` and `/etc/hosts`; where empty, the host's files are copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// Name servers. A [`Network::Private`] asks 127.0.0.11 alone, which its caller lets forward to these.
    pub servers: Vec<String>,
    /// Search domains; `.` alone for none.
    pub search: Vec<String>,
    /// Resolver options. A [`Network::Private`] has `ndots:0` where they say nothing of dots.
    pub options: Vec<String>,
    /// Further lines of `/etc/hosts`: (name, address).
    pub extra_hosts: Vec<(String, String)>,
}

impl ContainerSpec {
    /// Returns whether the container's own files have to survive a power failure.
    pub(crate) fn is_durable(&self) -> bool {
        self.layer.is_some() && !self.auto_remove
    }

    /// A container of this image with nothing else said: the starting point of most callers.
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
        }
    }

    /// The volumes this container uses, by name.
    pub fn volume_names(&self) -> impl Iterator<Item = &str> {
        self.mounts
            .iter()
            .filter(|m| m.kind == super::mount::MountKind::Volume)
            .map(|m| m.source.as_str())
    }

    /// The digests of the images that it mounts, and of those that seed its volumes.
    pub fn mounted_images(&self) -> impl Iterator<Item = &str> {
        let mounts = self.mounts.iter();
        let seeds = self.volumes.values().filter_map(|volume| volume.seed.as_ref());
        mounts
            .filter(|mount| mount.kind == super::mount::MountKind::Image)
            .map(|mount| mount.source.as_str())
            .chain(seeds.map(|seed| seed.image.as_str()))
    }
}
