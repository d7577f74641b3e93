//! Services, and the immutable revisions that their tasks refer to.
//!
//! Changing replicas or labels keeps the revision. Changing anything that tasks are created from makes a new
//! one, and the updater then replaces the tasks of older revisions. Defaults match Swarm's.

use crate::model::{
    AutomationSpec, AutomationStatus, CanaryStatus, Completion, ContainerSpec, EndpointMode, HttpRoute,
    Labels, Meta, NetworkUse, NodeId, Outcome, PayloadKey, Platform, PortSource, ResolvedNetworkUse,
    Resources, RollbackOrigin, RoutingSpec, ServiceEndpoint, ServiceId, ServiceLifecycle, StackId,
    StandaloneSpec, Timestamp, WallTime, reason_texts::BLOCKED_SEPARATOR,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The number of the revision that stores `spec.task` and `spec.ports`.
    pub revision: u64,
    /// The stack that owns it.
    pub stack: Option<StackId>,
    /// The allocated addresses and ports.
    pub endpoint: ServiceEndpoint,
    pub update: Option<UpdateStatus>,
    /// The versions of the secrets and configs in `spec.task`, in the same order.
    pub payloads: Vec<PayloadKey>,
    /// Whether tasks of the current revision still wait for `spec.depends_on`. Once cleared, it stays cleared
    /// even if a dependency fails later.
    pub awaits_dependencies: bool,
    /// The revision that the update's own rollback returns to: the last earlier one that ran or, after a user's
    /// rollback, the one that it replaced.
    pub previous_revision: Option<u64>,
    /// The node that holds each replica's named volumes, by replica number. The replica's later tasks are
    /// placed there.
    pub volume_nodes: BTreeMap<u32, VolumeNode>,
    /// Set if the service was removed together with its dependents, which have not stopped yet.
    pub removal: Option<Removal>,
    /// The spec before the last change by a user. An automatic rollback clears it.
    #[serde(default)]
    pub previous_spec: Option<PreviousSpec>,
    #[serde(default)]
    pub automation: AutomationStatus,
    #[serde(default)]
    pub pending: Option<crate::model::PendingChange>,
    #[serde(default)]
    pub release: crate::model::ReleaseStatus,
}

impl Service {
    pub fn revision_key(&self) -> RevisionKey {
        RevisionKey {
            service: self.id.clone(),
            number: self.revision,
        }
    }

    /// Returns whether a user has stopped the service, so that it gets no tasks.
    pub fn is_stopped(&self) -> bool {
        self.spec.lifecycle.stopped_replicas.is_some()
    }

    /// Returns whether the service waits for its turn to be rolled back with its release.
    pub fn awaits_rollback(&self) -> bool {
        let action = self.pending.as_ref().map(|change| change.action);
        action == Some(crate::model::PendingAction::RollBack)
    }

    /// Returns who began the rollback by which the service has reached its revision, if there was one.
    pub fn rollback_origin(&self) -> Option<RollbackOrigin> {
        self.update.as_ref()?.rollback_origin
    }
}

/// An earlier spec of a service, which Docker's API shows and rolls back to. Its task spec is in a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousSpec {
    pub revision: u64,
    pub labels: Labels,
    pub mode: Mode,
    pub ports: Vec<PublishedPort>,
    pub endpoint_mode: EndpointMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    pub docker_spec: String,
    #[serde(default)]
    pub publish_from: Vec<PortSource>,
    #[serde(default)]
    pub lifecycle: ServiceLifecycle,
}

impl PreviousSpec {
    /// Records the current spec of a service.
    pub fn of(service: &Service) -> Self {
        let spec = &service.spec;
        Self {
            revision: service.revision,
            labels: spec.labels.clone(),
            mode: spec.mode,
            ports: spec.ports.clone(),
            endpoint_mode: spec.endpoint_mode,
            update: spec.update,
            rollback: spec.rollback,
            docker_spec: spec.docker_spec.clone(),
            publish_from: spec.routing.publish_from.clone(),
            lifecycle: spec.lifecycle.clone(),
        }
    }

    /// Returns the whole spec. `task` is the task spec of the revision, and `current` supplies the name, the routes, the
    /// automation, an autoscaled replica count and the dependencies.
    pub fn to_spec(&self, task: &TaskSpec, current: &ServiceSpec) -> ServiceSpec {
        ServiceSpec {
            name: current.name.clone(),
            labels: self.labels.clone(),
            mode: if current.automation.autoscale.is_some() {
                current.mode
            } else {
                self.mode
            },
            task: task.clone(),
            ports: self.ports.clone(),
            endpoint_mode: self.endpoint_mode,
            update: self.update,
            rollback: self.rollback,
            depends_on: current.depends_on.clone(),
            own: None,
            docker_spec: self.docker_spec.clone(),
            routing: RoutingSpec {
                publish_from: self.publish_from.clone(),
                ..current.routing.clone()
            },
            automation: current.automation.clone(),
            lifecycle: self.lifecycle.clone(),
        }
    }
}

/// The node that has a replica's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeNode {
    pub node: NodeId,
    /// The volume names, with templates expanded.
    pub volumes: BTreeSet<String>,
}

/// A pending removal of a service, which waits for its dependents to stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The dependents to wait for.
    pub after: BTreeSet<ServiceId>,
    /// The deadline after which the service is removed regardless.
    pub until: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// Unique among services; for a standalone container, unique on its node.
    pub name: String,
    pub labels: Labels,
    pub mode: Mode,
    pub task: TaskSpec,
    pub ports: Vec<PublishedPort>,
    pub endpoint_mode: EndpointMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    /// Conditions on other services that must hold before tasks of a new revision start.
    pub depends_on: Vec<Dependency>,
    /// Set if this is a standalone container.
    pub own: Option<StandaloneSpec>,
    /// The JSON that a Docker client last sent for this spec, or empty. It only preserves the client's notation,
    /// such as the order of variables, and the other fields take precedence.
    #[serde(default)]
    pub docker_spec: String,
    #[serde(default)]
    pub routing: RoutingSpec,
    #[serde(default)]
    pub automation: AutomationSpec,
    #[serde(default)]
    pub lifecycle: ServiceLifecycle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    Replicated {
        replicas: u32,
    },
    /// One task on every eligible node.
    Global,
    /// Tasks that run to completion. Without a schedule, each revision of the service is a separate run.
    ReplicatedJob {
        completions: u32,
        /// Maximum number of concurrent tasks; at least 1.
        concurrent: u32,
    },
    /// One task that runs to completion on every eligible node.
    GlobalJob,
}

/// A [`Mode`] without its task counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModeKind {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl Mode {
    pub fn kind(self) -> ModeKind {
        match self {
            Self::Replicated { .. } => ModeKind::Replicated,
            Self::Global => ModeKind::Global,
            Self::ReplicatedJob { .. } => ModeKind::ReplicatedJob,
            Self::GlobalJob => ModeKind::GlobalJob,
        }
    }

    /// Returns whether tasks run to completion.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns whether there is one task per eligible node.
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    /// Returns the number of replicas or completions, or `None` for a global mode.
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

/// A start condition on another service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// The service's name; in a stack, its name in the compose file.
    pub service: String,
    pub condition: StartCondition,
    /// Whether a deploy that replaces the dependency's tasks also replaces the dependent service's.
    #[serde(default)]
    pub restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StartCondition {
    /// The process of one of its tasks has started.
    Started,
    /// One of its tasks is healthy, or runs if it has no health check.
    Healthy,
    /// All of its tasks have ended with exit code 0.
    Completed,
}

/// The template from which tasks are created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    /// The networks to attach to under `NetworkMode::Networks`. The first provides egress.
    pub networks: Vec<NetworkUse>,
    pub reservations: Resources,
    /// How much of each generic resource a task needs.
    #[serde(default)]
    pub generic_reservations: BTreeMap<String, u64>,
    pub placement: Placement,
    pub restart: RestartPolicy,
    /// Incremented by `service update --force` to roll out an otherwise unchanged spec.
    pub force_update: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Constraints such as `node.labels.zone==a`. All must hold.
    pub constraints: Vec<String>,
    pub preferences: Vec<Preference>,
    /// 0 means no limit.
    pub max_replicas_per_node: u32,
    /// The platforms that the image supports, from its index; empty if unknown.
    pub platforms: Vec<Platform>,
    /// The platforms that the user selected. If there are any, they replace `platforms` for scheduling.
    #[serde(default)]
    pub selected_platforms: Vec<Platform>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Preference {
    /// Spread over the values of a node or engine label (`node.labels.zone`).
    Spread(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// The delay before each restart. If unset, it backs off exponentially within the bounds defined in
    /// `restart`.
    pub delay: Option<Duration>,
    /// Unlimited if unset.
    pub max_attempts: Option<u32>,
    /// Attempts older than this do not count. If unset, all attempts count.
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
    /// Number of slots updated at a time; 0 means all.
    pub parallelism: u32,
    pub delay: Duration,
    /// How long a new task is monitored for failure.
    pub monitor: Duration,
    pub failure_action: FailureAction,
    /// The tolerated failure ratio, in thousandths.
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
    /// A user-facing description of the latest progress.
    pub message: String,
    /// The revision being rolled out.
    pub revision: u64,
    /// When the update began. Earlier failures do not count against it.
    pub since: Timestamp,
    pub started_at: WallTime,
    pub finished_at: Option<WallTime>,
    /// When monitoring of the last replaced task ends.
    pub monitor_until: Option<Timestamp>,
    /// Set while the update has canaries.
    #[serde(default)]
    pub canary: Option<CanaryStatus>,
    /// The routes that had another port or protocol in the previous revision, as they were then.
    #[serde(default)]
    pub moved_routes: Vec<HttpRoute>,
    /// Set for a rollback.
    #[serde(default)]
    pub rollback_origin: Option<RollbackOrigin>,
    /// Why the update cannot finish without a user's action, if it cannot. The message ends with it.
    #[serde(default)]
    pub blocked: Option<String>,
}

impl UpdateStatus {
    /// Replaces the message. The update then counts as not blocked.
    pub fn set_message(&mut self, message: impl Into<String>) {
        self.message = message.into();
        self.blocked = None;
    }

    /// Records why the update cannot finish, or that it can.
    pub fn set_blocked(&mut self, reason: Option<&str>) {
        if let Some(old) = self.blocked.take()
            && let Some(message) = self.message.strip_suffix(&format!("{BLOCKED_SEPARATOR}{old}"))
        {
            self.message.truncate(message.len());
        }
        if let Some(reason) = reason {
            self.message.extend([BLOCKED_SEPARATOR, reason]);
            self.blocked = Some(reason.to_owned());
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
    /// The port on the host. In a spec, 0 requests a dynamic port.
    pub published: u16,
    /// If not 0, the end of a range that starts at `published`. The first free port in it is allocated.
    #[serde(default)]
    pub published_last: u16,
    pub protocol: Protocol,
    pub mode: PortMode,
    /// The host address to publish on; all addresses if unset.
    pub host_ip: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PortMode {
    /// Published only on the task's node.
    Host,
    /// Published on every node.
    Ingress,
}

/// Identifies one revision of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionKey {
    pub service: ServiceId,
    /// The revision number, starting at 1.
    pub number: u64,
}

/// An immutable snapshot of the settings from which a service's tasks are created, and the result of those tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub key: RevisionKey,
    pub meta: Meta,
    pub task: TaskSpec,
    /// The published ports, with dynamic ports allocated.
    pub ports: Vec<PublishedPort>,
    /// The resolved networks of `task`: `ingress` if it lists none, and empty in other network modes.
    pub networks: Vec<ResolvedNetworkUse>,
    /// The versions of the secrets and configs in `task`, in the same order.
    pub payloads: Vec<PayloadKey>,
    /// The `docker_spec` of the service when the revision was created.
    #[serde(default)]
    pub docker_spec: String,
    /// The last limits on `ports`. A rollback that publishes a port again restores them.
    #[serde(default)]
    pub publish_from: Vec<PortSource>,
    #[serde(default)]
    pub outcome: Outcome,
    /// Set once all tasks have completed, if the service belongs to a stack.
    #[serde(default)]
    pub completion: Option<Completion>,
}
