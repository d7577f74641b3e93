//! Containers that users make one by one, as with `docker run`.
//!
//! Such a container is a service of at most one task that belongs to one node: its mode says whether it shall run. What it
//! wrote is kept there between two runs.

use super::{ContainerSpec, Limits, NodeId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What a service has that is one container of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnContainer {
    /// The only node that it runs on. Names of containers are unique on their node.
    pub node: NodeId,
    /// `shoal run` made it: the verbs for services know it too, as they did before there were containers.
    pub listed: bool,
    /// The restart policy is `unless-stopped` rather than `always`. Both leave what a user stopped alone.
    pub unless_stopped: bool,
    /// Its tasks up to this sequence number belong to earlier starts.
    pub earlier_tasks: u64,
    /// The first task of this start runs its program once a client is attached.
    pub awaits_client: bool,
    /// The request that it was made by, in the words of the client's API; read by nobody but that.
    pub created_with: String,
}

/// The limits that a container may get while it runs.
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

    pub fn write(self, container: &mut ContainerSpec) {
        container.limits = self.limits;
        container.memory_swap = self.memory_swap;
        container.cpu_shares = self.cpu_shares;
        container.cpuset = self.cpuset;
    }
}

/// Options of one stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOptions {
    /// How long its program has before it is killed.
    pub grace: Option<Duration>,
    /// Its name or number.
    pub signal: Option<String>,
}

/// The name of an anonymous volume: by the container whose files it goes with, and its place among the container's mounts, the
/// volumes that its image declares being the last of them.
pub fn anonymous_volume(container: &str, place: usize) -> String {
    format!("{container}-{place}")
}
