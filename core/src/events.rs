//! What happens in the cluster, in the words that people read: `shoal events`.
//!
//! Made from the store's changes by `of_changes`, the same on every manager, so that a reader can go on with another one.
//! Where Docker has a word for something, it is the one used here. Pure: managers keep and send what comes out.

mod derive;
mod filter;
mod removed;
#[cfg(test)]
mod tests;
mod words;

pub use derive::of_changes;
pub use filter::{EventFilter, FilterError};
pub use removed::RemovedOwners;

use crate::model::{Labels, WallTime};
use std::{collections::BTreeMap, sync::Arc};

/// Something that happened to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// The Raft index of the entry that made it so: with the epoch, where a reader resumes.
    pub index: u64,
    pub wall: WallTime,
    pub action: Action,
    pub object: Reference,
    /// What the object belongs to: a task's service and node, and the stack of either.
    pub related: Vec<Reference>,
    /// Further facts: an exit code, or the old and the new value of what was changed.
    pub attributes: BTreeMap<&'static str, String>,
    /// The user's labels on the object; on a task those of its service, which its other tasks share.
    pub labels: Arc<Labels>,
}

/// An object as events name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    pub subject: Subject,
    pub id: String,
    pub name: String,
}

/// The kinds of objects that events tell of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Cluster,
    Config,
    Network,
    Node,
    Secret,
    Service,
    Stack,
    Task,
    User,
}

impl Subject {
    pub const ALL: [Self; 9] = [
        Self::Cluster,
        Self::Config,
        Self::Network,
        Self::Node,
        Self::Secret,
        Self::Service,
        Self::Stack,
        Self::Task,
        Self::User,
    ];

    /// The word of `type=` and of the output.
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
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    Create,
    Update,
    Remove,
    /// A task's container runs.
    Start,
    /// A node that was cut off from all managers started a task's container again.
    Restart,
    /// The first successful health check.
    Healthy,
    /// Too many health checks failed; the task is stopped.
    Unhealthy,
    /// The kernel killed a process of the task because it ran out of memory.
    OutOfMemory,
    /// A task ended, whatever the reason.
    Die,
}

impl Action {
    pub const ALL: [Self; 9] = [
        Self::Create,
        Self::Update,
        Self::Remove,
        Self::Start,
        Self::Restart,
        Self::Healthy,
        Self::Unhealthy,
        Self::OutOfMemory,
        Self::Die,
    ];

    /// The word of `event=` and of the output.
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
        }
    }
}

impl ClusterEvent {
    /// Everything that is shown beside type, action and id.
    pub fn shown(&self) -> BTreeMap<String, String> {
        let own = (!self.object.name.is_empty()).then(|| ("name".to_owned(), self.object.name.clone()));
        let related = self
            .related
            .iter()
            .map(|other| (other.subject.name().to_owned(), other.name.clone()));
        let further = self.attributes.iter();
        let further = further.map(|(key, value)| ((*key).to_owned(), value.clone()));
        related.chain(further).chain(own).collect()
    }

    /// About the memory that it takes, for whoever keeps many.
    pub fn weight(&self) -> usize {
        let reference = |of: &Reference| of.id.len() + of.name.len();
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

/// What a text or a reference takes beside its characters: pointers, lengths and what the allocator keeps.
const PART_OVERHEAD: usize = 64;
