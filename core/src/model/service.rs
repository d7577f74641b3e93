//! A service: what a user wants run, and the immutable revisions that its tasks name.
//!
//! A change of replicas or labels keeps the revision; a change of anything a task is made from makes a
//! new one, and the updater replaces the tasks of older ones. Values at their default are Swarm's.

use super::{
    ContainerSpec, EndpointMode, Labels, Meta, NetworkUse, NodeId, OwnContainer, PayloadKey, Platform,
    ResolvedUse, Resources, ServiceEndpoint, ServiceId, StackId, Timestamp, WallTime,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// A label of a service of one task that is never restarted: the service is removed once that task has ended, as
/// `docker run --rm` does. It means nothing on any other service.
pub const REMOVE_AT_END: &str = "shoal.remove-at-end";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The number of the revision that `spec.task` and `spec.ports` were stored as.
    pub revision: u64,
    /// The stack that owns it.
    pub stack: Option<StackId>,
    /// The addresses and ports it was given.
    pub endpoint: ServiceEndpoint,
    pub update: Option<UpdateStatus>,
    /// The versions of the secrets and configs that `spec.task` names, in its order.
    pub payloads: Vec<PayloadKey>,
    /// Tasks of the current revision are not started before the dependencies of `spec` allow it. Once they did, the service
    /// runs whatever becomes of them.
    pub awaits_dependencies: bool,
    /// The target of a rollback: the last earlier revision that ran, or the one that a user's rollback replaced.
    pub previous_revision: Option<u64>,
    /// Where the named volumes of each replica are, by the replica's number. Its later tasks go there.
    pub volume_nodes: BTreeMap<u32, VolumeNode>,
    /// Its stack was removed, and services that depend on it have not ended yet.
    pub removal: Option<Removal>,
}

/// The node that has a replica's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeNode {
    pub node: NodeId,
    /// The names of the volumes, placeholders filled in.
    pub volumes: BTreeSet<String>,
}

/// What a service outlives before it is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Services that depend on it, directly or not.
    pub after: BTreeSet<ServiceId>,
    /// When it is removed though some of them have not ended.
    pub until: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// Unique among services, or among the containers of its node.
    pub name: String,
    pub labels: Labels,
    pub mode: Mode,
    pub task: TaskSpec,
    pub ports: Vec<PublishedPort>,
    pub endpoint_mode: EndpointMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    /// What must have happened to other services before tasks of a new revision start.
    pub depends_on: Vec<Dependency>,
    /// It is one container of a node.
    pub own: Option<OwnContainer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    Replicated {
        replicas: u32,
    },
    /// One task on every node that fits.
    Global,
    /// Tasks that run until they complete. Each revision of the service is a run of its own.
    ReplicatedJob {
        completions: u32,
        /// Most tasks at a time, at least 1.
        concurrent: u32,
    },
    /// A task that runs until it completes, on every node that fits.
    GlobalJob,
}

impl Mode {
    /// Do its tasks run until they complete?
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Has it one task on every node that fits?
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    /// The number that users scale: of tasks, or of a job's completions.
    pub fn replicas(self) -> Option<u32> {
        match self {
            Self::Replicated { replicas } => Some(replicas),
            Self::ReplicatedJob { completions, .. } => Some(completions),
            Self::Global | Self::GlobalJob => None,
        }
    }
}

impl Default for Mode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

/// Another service that must have come so far first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// Its name; in a stack its name within the file.
    pub service: String,
    pub condition: StartCondition,
    /// A deploy that replaces the tasks of that service replaces those of the dependent service too.
    #[serde(default)]
    pub restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StartCondition {
    /// One of its tasks has started.
    Started,
    /// One of its tasks is healthy, or runs if it has no health check.
    Healthy,
    /// All of its tasks have ended with exit code 0.
    Completed,
}

/// Everything one task is made from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    /// With the container's network mode `Networks`; the first has the way out.
    pub networks: Vec<NetworkUse>,
    pub reservations: Resources,
    /// How much of each generic resource a task needs.
    #[serde(default)]
    pub generic_reservations: BTreeMap<String, u64>,
    pub placement: Placement,
    pub restart: RestartPolicy,
    /// Raised by `service update --force`, so that equal specs still roll.
    pub force_update: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// `node.labels.zone==a`, all of which must hold.
    pub constraints: Vec<String>,
    pub preferences: Vec<Preference>,
    /// 0 is no limit.
    pub max_replicas_per_node: u32,
    /// What the image was built for, from its index; empty when that is not known.
    pub platforms: Vec<Platform>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Preference {
    /// Spread over the values of a node or engine label (`node.labels.zone`).
    Spread(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// The delay before each restart. Absent: it doubles from the first to a cap, both stated in `restart`.
    pub delay: Option<Duration>,
    /// Absent: no bound.
    pub max_attempts: Option<u32>,
    /// Attempts older than this are forgotten; absent: none are.
    pub window: Option<Duration>,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: None,
            max_attempts: None,
            window: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RestartCondition {
    None,
    OnFailure,
    Any,
}

/// How a new revision replaces the old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateConfig {
    /// Slots replaced at a time; 0 is all.
    pub parallelism: u32,
    pub delay: Duration,
    /// How long a new task is watched for failure.
    pub monitor: Duration,
    pub failure_action: FailureAction,
    /// Between 0 and 1, in thousandths.
    pub max_failure_ratio_permille: u32,
    pub order: UpdateOrder,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            monitor: Duration::from_secs(5),
            failure_action: FailureAction::Pause,
            max_failure_ratio_permille: 0,
            order: UpdateOrder::StopFirst,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FailureAction {
    Pause,
    Continue,
    Rollback,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum UpdateOrder {
    StopFirst,
    StartFirst,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateStatus {
    pub state: UpdateState,
    /// What happened last, for the user.
    pub message: String,
    /// The revision being rolled out.
    pub revision: u64,
    /// When it began; failures before are not its own.
    pub since: Timestamp,
    pub started_at: WallTime,
    pub finished_at: Option<WallTime>,
    /// When the window that watches the last replaced task ends.
    pub monitor_until: Option<Timestamp>,
}

/// Separates the message of an update from the reason why it cannot finish.
const BLOCKED: &str = "; cannot finish: ";

impl UpdateStatus {
    /// Returns why the update cannot finish without a user's action, if so.
    pub fn blocked(&self) -> Option<&str> {
        self.message.split_once(BLOCKED).map(|(_, reason)| reason)
    }

    /// Records in the message why the update cannot finish, or removes that part.
    pub fn set_blocked(&mut self, reason: Option<&str>) {
        if let Some(at) = self.message.find(BLOCKED) {
            self.message.truncate(at);
        }
        if let Some(reason) = reason {
            self.message.extend([BLOCKED, reason]);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum UpdateState {
    Updating,
    Paused,
    Completed,
    RollingBack,
    RollbackPaused,
    RolledBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The port in the container.
    pub target: u16,
    /// The port on the host; 0 in a spec: one is chosen.
    pub published: u16,
    /// The end of a range that begins with `published`: the first port of it that is free is chosen. 0: there is no range.
    #[serde(default)]
    pub published_last: u16,
    pub protocol: Protocol,
    pub mode: PortMode,
    /// The one address of the host that it is published on; all of them if there is none.
    pub host_ip: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// The word behind a port's number: `53/udp`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PortMode {
    /// On the task's own node only.
    Host,
    /// On every node.
    Ingress,
}

/// Names one revision of one service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionKey {
    pub service: ServiceId,
    /// Counts from 1.
    pub number: u64,
}

/// What tasks of one revision are made from; never changed once stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub key: RevisionKey,
    pub meta: Meta,
    pub task: TaskSpec,
    /// With every number chosen.
    pub ports: Vec<PublishedPort>,
    /// The networks of `task`, found; `ingress` where it names none, and nothing in other network modes.
    pub networks: Vec<ResolvedUse>,
    /// The versions of the secrets and configs of `task`, in its order.
    pub payloads: Vec<PayloadKey>,
}
