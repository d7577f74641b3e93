//! Standalone containers, as created by `docker run`.
//!
//! A standalone container is stored as a service with at most one task, pinned to one node. Its replica count
//! is 1 if it should run and 0 if it is stopped. Its writable layer stays on that node between runs.

use super::{ContainerSpec, Limits, NodeId};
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
}

impl LiveLimits {
    pub fn of(container: &ContainerSpec) -> Self {
        Self {
            limits: container.limits,
            memory_swap: container.memory_swap,
            cpu_shares: container.cpu_shares,
            cpuset: container.cpuset.clone(),
        }
    }

    pub fn apply_to(self, container: &mut ContainerSpec) {
        container.limits = self.limits;
        container.memory_swap = self.memory_swap;
        container.cpu_shares = self.cpu_shares;
        container.cpuset = self.cpuset;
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
