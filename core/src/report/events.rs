//! User-facing cluster events, as shown by `shoal events`.
//!
//! `from_changes` derives them from store changes, identically on every manager, so a client can resume on
//! another one. Event names match Docker's where Docker has one. Buffering and delivery are left to the
//! manager.

mod automation;
mod derive;
mod filter;
mod node;
mod removed;
#[cfg(test)]
mod tests;
mod volumes;

pub use derive::from_changes;
pub use filter::{EventFilter, FilterError};
pub use node::{NodeChange, ObjectEvent, StandaloneChange, audience, changes_for_node, exec_command_line};
pub use removed::RemovedOwners;

use crate::model::{Labels, WallTime};
use std::{collections::BTreeMap, sync::Arc};

/// An event about one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// Raft index of the entry that caused the event. Together with the epoch, it is a client's resume point.
    pub index: u64,
    pub wall: WallTime,
    pub action: EventAction,
    pub object: ObjectRef,
    /// Related objects: a task's service and node, and the stack of a task or service.
    pub related: Vec<ObjectRef>,
    /// Details such as an exit code, or the old and new values of a change.
    pub attributes: BTreeMap<&'static str, String>,
    /// The object's user labels. A task has its service's labels, shared with the service's other tasks.
    pub labels: Arc<Labels>,
}

/// The kind, id and name of an object in an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRef {
    pub subject: EventSubject,
    pub id: String,
    pub name: String,
}

/// The kinds of objects that have events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventSubject {
    Cluster,
    Config,
    Network,
    Node,
    Secret,
    Service,
    Stack,
    Task,
    User,
    Volume,
    BackupStore,
    Certificate,
}

impl EventSubject {
    pub const ALL: [Self; 12] = [
        Self::Cluster,
        Self::Config,
        Self::Network,
        Self::Node,
        Self::Secret,
        Self::Service,
        Self::Stack,
        Self::Task,
        Self::User,
        Self::Volume,
        Self::BackupStore,
        Self::Certificate,
    ];

    /// Returns the name used in output and in the `type=` filter.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Config => "config",
            Self::Network => "network",
            Self::Node => "node",
            Self::Secret => "secret",
            Self::Service => "service",
            Self::Stack => "stack",
            Self::Task => "task",
            Self::User => "user",
            Self::Volume => "volume",
            Self::BackupStore => "backup-store",
            Self::Certificate => "certificate",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventAction {
    Create,
    Update,
    Remove,
    /// A task's container started.
    Start,
    /// The worker restarted a task's container itself, because no manager was reachable.
    Restart,
    /// The first successful health check.
    Healthy,
    /// Too many health checks failed; the task is stopped.
    Unhealthy,
    /// The kernel killed a process of the task because it ran out of memory.
    OutOfMemory,
    /// A task ended for any reason.
    Die,
    /// A backup of a volume or of the cluster completed.
    Backup,
    BackupFailed,
    /// A scheduled backup is overdue.
    BackupLate,
    /// A job on a backup store has stopped making progress.
    BackupStalled,
    /// Expired backups could not be removed.
    RetentionFailed,
    /// A check found a repository damaged or could not read it.
    CheckFailed,
    Restore,
    RestoreFailed,
    Move,
    MoveFailed,
    /// A node deleted a volume in its trash before its time.
    Evict,
    /// An ACME server issued a certificate.
    Issue,
    OrderFailed,
    RunStart,
    RunComplete,
    RunFailed,
    RunSkip,
    Autoscale,
    Rebalance,
    RebalanceFailed,
}

impl EventAction {
    pub const ALL: [Self; 29] = [
        Self::Create,
        Self::Update,
        Self::Remove,
        Self::Start,
        Self::Restart,
        Self::Healthy,
        Self::Unhealthy,
        Self::OutOfMemory,
        Self::Die,
        Self::Backup,
        Self::BackupFailed,
        Self::BackupLate,
        Self::BackupStalled,
        Self::RetentionFailed,
        Self::CheckFailed,
        Self::Restore,
        Self::RestoreFailed,
        Self::Move,
        Self::MoveFailed,
        Self::Evict,
        Self::Issue,
        Self::OrderFailed,
        Self::RunStart,
        Self::RunComplete,
        Self::RunFailed,
        Self::RunSkip,
        Self::Autoscale,
        Self::Rebalance,
        Self::RebalanceFailed,
    ];

    /// Returns the name used in output and in the `event=` filter.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Remove => "remove",
            Self::Start => "start",
            Self::Restart => "restart",
            Self::Healthy => "health_status: healthy",
            Self::Unhealthy => "health_status: unhealthy",
            Self::OutOfMemory => "oom",
            Self::Die => "die",
            Self::Backup => "backup",
            Self::BackupFailed => "backup_failed",
            Self::BackupLate => "backup_late",
            Self::BackupStalled => "backup_stalled",
            Self::RetentionFailed => "retention_failed",
            Self::CheckFailed => "check_failed",
            Self::Restore => "restore",
            Self::RestoreFailed => "restore_failed",
            Self::Move => "move",
            Self::MoveFailed => "move_failed",
            Self::Evict => "evict",
            Self::Issue => "issue",
            Self::OrderFailed => "order_failed",
            Self::RunStart => "run_start",
            Self::RunComplete => "run_complete",
            Self::RunFailed => "run_failed",
            Self::RunSkip => "run_skip",
            Self::Autoscale => "autoscale",
            Self::Rebalance => "rebalance",
            Self::RebalanceFailed => "rebalance_failed",
        }
    }
}

impl ClusterEvent {
    /// Returns all attributes that are displayed after the type, action and id.
    pub fn display_attributes(&self) -> BTreeMap<String, String> {
        let name = (!self.object.name.is_empty()).then(|| ("name".to_owned(), self.object.name.clone()));
        let related = self
            .related
            .iter()
            .map(|other| (other.subject.name().to_owned(), other.name.clone()));
        let attributes = self.attributes.iter();
        let attributes = attributes.map(|(key, value)| ((*key).to_owned(), value.clone()));
        related.chain(attributes).chain(name).collect()
    }

    /// Returns the approximate memory usage in bytes, for bounding event buffers.
    pub fn approximate_size(&self) -> usize {
        let reference = |of: &ObjectRef| of.id.len() + of.name.len();
        let references: usize = self.related.iter().map(reference).sum();
        let attributes: usize = self.attributes.values().map(String::len).sum();
        let labels: usize = self
            .labels
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        let parts = 1 + self.related.len() + self.attributes.len() + self.labels.len();
        size_of::<Self>() + parts * PART_OVERHEAD + reference(&self.object) + references + attributes + labels
    }
}

/// Estimated bytes per string or reference beyond its characters: pointers, lengths and allocator overhead.
const PART_OVERHEAD: usize = 64;
