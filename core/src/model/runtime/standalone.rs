//! Standalone containers, as created by `docker run`.
//!
//! A standalone container is stored as a service with at most one task, pinned to one node. Its replica count
//! is 1 if it should run and 0 if it is stopped. Its writable layer stays on that node between runs.

use crate::model::{CgroupSettings, ContainerSpec, Limits, MountSource, NodeId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The part of a service spec that makes it a standalone container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneSpec {
    /// The node that the container runs on. Container names are unique per node.
    pub node: NodeId,
    /// Whether service commands also list the container. Set by `shoal run` for backward compatibility.
    pub listed: bool,
    /// Whether the restart policy is `unless-stopped` rather than `always`. Neither restarts a container that
    /// a user stopped.
    pub unless_stopped: bool,
    /// Tasks up to this sequence number belong to earlier runs, from before a user last started the
    /// container.
    pub earlier_tasks: u64,
    /// Whether the first task after the latest start waits for a client to attach before it runs its process.
    pub awaits_client: bool,
    /// The original create request in the client API's format. Opaque to everything but that API.
    pub created_with: String,
    /// Whether a worker created, started or changed the container with its node certificate. Its tasks then
    /// entitle the node to no image, registry login or namespace of another node.
    #[serde(default)]
    pub node_scoped: bool,
}

/// The limits that can be changed while a container runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveLimits {
    pub limits: Limits,
    pub memory_swap: Option<i64>,
    pub cpu_shares: Option<u64>,
    pub cpuset: Option<String>,
    pub cgroup: CgroupSettings,
    /// The weight in `BlockIo`.
    pub io_weight: Option<u16>,
}

impl LiveLimits {
    pub fn of(container: &ContainerSpec) -> Self {
        Self {
            limits: container.limits,
            memory_swap: container.memory_swap,
            cpu_shares: container.cpu_shares,
            cpuset: container.cpuset.clone(),
            cgroup: container.cgroup.clone(),
            io_weight: container.block_io.weight,
        }
    }

    pub fn apply_to(self, container: &mut ContainerSpec) {
        container.limits = self.limits;
        container.memory_swap = self.memory_swap;
        container.cpu_shares = self.cpu_shares;
        container.cpuset = self.cpuset;
        container.cgroup = self.cgroup;
        container.block_io.weight = self.io_weight;
    }

    /// Returns these limits, with the unset ones taken from `current`. A number of CPUs replaces a quota and
    /// period, and the reverse.
    pub fn or(self, mut current: Self) -> Self {
        let limits = self.limits;
        let cgroup = self.cgroup;
        if limits.cpu.is_some() {
            (current.cgroup.cpu_period, current.cgroup.cpu_quota) = (None, None);
        }
        if cgroup.cpu_quota.is_some() {
            current.limits.cpu = None;
        }
        Self {
            limits: Limits {
                cpu: limits.cpu.or(current.limits.cpu),
                memory: limits.memory.or(current.limits.memory),
                pids: limits.pids.or(current.limits.pids),
            },
            memory_swap: self.memory_swap.or(current.memory_swap),
            cpu_shares: self.cpu_shares.or(current.cpu_shares),
            cpuset: self.cpuset.or(current.cpuset),
            cgroup: CgroupSettings {
                cpu_period: cgroup.cpu_period.or(current.cgroup.cpu_period),
                cpu_quota: cgroup.cpu_quota.or(current.cgroup.cpu_quota),
                cpuset_mems: cgroup.cpuset_mems.or(current.cgroup.cpuset_mems),
                memory_reservation: cgroup.memory_reservation.or(current.cgroup.memory_reservation),
            },
            io_weight: self.io_weight.or(current.io_weight),
        }
    }
}

/// Options for a single stop request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOptions {
    /// Time before the process is killed.
    pub grace: Option<Duration>,
    /// The stop signal's name or number.
    pub signal: Option<String>,
}

/// Returns the name of an anonymous volume, given its container and its index among the container's mounts.
/// Volumes declared by the image come last.
pub fn anonymous_volume(container: &str, index: usize) -> String {
    format!("{container}-{index}")
}

/// Returns whether `volume` is an anonymous volume of the container, judging by its name.
pub fn is_anonymous_volume_of(container: &str, volume: &str) -> bool {
    let index = volume.rsplit_once('-').and_then(|(_, index)| index.parse().ok());
    index.is_some_and(|index| volume == anonymous_volume(container, index))
}

/// Returns whether the container with this id and spec mounts `volume` when it runs.
pub fn uses_volume(container: &str, spec: &ContainerSpec, volume: &str) -> bool {
    let mut sources = spec.mounts.iter().map(|mount| &mount.source);
    is_anonymous_volume_of(container, volume)
        || sources
            .any(|source| matches!(source, MountSource::Volume { name: Some(name), .. } if name == volume))
}
