//! Why a task is waiting: a fixed set of codes, each with a start time and an owner, which is the component
//! or person that has to act.
//!
//! `service ps` and `service why` show them, and the simulator verifies that each is reachable. Add a variant
//! for each new reason; do not use free text.

use crate::model::{TaskId, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub code: WaitCode,
    pub since: Timestamp,
    /// Specifics, such as the rejected nodes, the image or the deadline.
    pub detail: String,
    /// Set if a decision depends on more than the code.
    #[serde(default)]
    pub cause: Option<WaitCause>,
    /// The task on the same node that still writes to the data of this one.
    #[serde(default)]
    pub blocker: Option<TaskId>,
}

/// The circumstance of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitCause {
    /// The task's node is down, or cannot write to its disk.
    NodeLost,
    /// The service whose namespaces the task shares has no replicas.
    ScaledToZero,
    /// The task stops because its service's update replaces it.
    Replaced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WaitCode {
    /// The scheduler has not processed the task yet.
    Unscheduled,
    /// No node is ready and active. For an assigned task: its node is down, and its connections are closed.
    NoReadyNode,
    /// Every ready node lacks the reserved cpu or memory.
    InsufficientResources,
    /// No ready node meets the placement constraints and matches one of the image's platforms.
    ConstraintUnmet,
    /// The published host port is in use on every eligible node.
    HostPortTaken,
    /// Every eligible node already runs the maximum number of replicas.
    MaxReplicasReached,
    /// The node that holds the task's volume cannot accept it now, or cannot find the data.
    VolumeNode,
    /// Assigned, but not yet accepted by the node, or not confirmed since the node went down.
    NodeNotTaken,
    /// A restart's delay has not passed.
    RestartDelay,
    /// Another service must have started, be healthy or have completed first.
    Dependency,
    /// The slot's old task, or another writer of the task's data, must stop first.
    OldTaskStopping,
    /// Running, not yet healthy.
    Unhealthy,
    /// Started, but its `post_start` hooks have not finished.
    Hook,
    /// The image is being pulled.
    ImagePull,
    /// One of the task's networks has no free address.
    NoAddress,
    /// Another process on the node holds a port that the task publishes. The task may be running regardless;
    /// only the port is then unavailable.
    PortTaken,
    /// The node's network is not ready for the task.
    NetworkNotReady,
    /// Stop requested; the grace period has not ended.
    Stopping,
}

/// The component or person that has to act for a wait to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WaitOwner {
    Scheduler,
    Orchestrator,
    Updater,
    Worker,
    User,
}

impl WaitOwner {
    pub fn name(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler",
            Self::Orchestrator => "orchestrator",
            Self::Updater => "updater",
            Self::Worker => "worker",
            Self::User => "user",
        }
    }
}

impl WaitCode {
    /// All codes, so that tests can verify that each is reachable.
    pub const ALL: [Self; 18] = [
        Self::Unscheduled,
        Self::NoReadyNode,
        Self::InsufficientResources,
        Self::ConstraintUnmet,
        Self::HostPortTaken,
        Self::MaxReplicasReached,
        Self::VolumeNode,
        Self::NodeNotTaken,
        Self::RestartDelay,
        Self::Dependency,
        Self::OldTaskStopping,
        Self::Unhealthy,
        Self::Hook,
        Self::ImagePull,
        Self::NoAddress,
        Self::PortTaken,
        Self::NetworkNotReady,
        Self::Stopping,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Unscheduled => "unscheduled",
            Self::NoReadyNode => "no-ready-node",
            Self::InsufficientResources => "insufficient-resources",
            Self::ConstraintUnmet => "constraint-unmet",
            Self::HostPortTaken => "host-port-taken",
            Self::MaxReplicasReached => "max-replicas-reached",
            Self::VolumeNode => "volume-node",
            Self::NodeNotTaken => "node-not-taken",
            Self::RestartDelay => "restart-delay",
            Self::Dependency => "dependency",
            Self::OldTaskStopping => "old-task-stopping",
            Self::Unhealthy => "unhealthy",
            Self::Hook => "hook",
            Self::ImagePull => "image-pull",
            Self::NoAddress => "no-address",
            Self::PortTaken => "port-taken",
            Self::NetworkNotReady => "network-not-ready",
            Self::Stopping => "stopping",
        }
    }

    pub fn owner(self) -> WaitOwner {
        match self {
            Self::Unscheduled => WaitOwner::Scheduler,
            Self::NoReadyNode
            | Self::InsufficientResources
            | Self::ConstraintUnmet
            | Self::HostPortTaken
            | Self::MaxReplicasReached
            | Self::VolumeNode
            | Self::NoAddress
            | Self::PortTaken => WaitOwner::User,
            Self::RestartDelay | Self::Dependency => WaitOwner::Orchestrator,
            Self::OldTaskStopping => WaitOwner::Updater,
            Self::NodeNotTaken
            | Self::Unhealthy
            | Self::Hook
            | Self::ImagePull
            | Self::NetworkNotReady
            | Self::Stopping => WaitOwner::Worker,
        }
    }
}
