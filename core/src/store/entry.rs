//! The entries of the Raft log, and the results of applying them.
//!
//! The state machine builds entries from plans and adds the fencing fields (`epoch`, `term`,
//! `planned_after`), which let the store drop an outdated entry. The codec in `api` encodes entries, and the
//! store applies them. Every member drops the same entries.

use super::object::{Change, Object, ObjectKey};
use crate::model::{RequestId, Timestamp, WallTime};
use serde::{Deserialize, Serialize};

/// The newest entry format that this build supports. A member stops when it meets a higher one. A leader writes the
/// previous release's format until the upgrade is finalised.
pub const ENTRY_VERSION: u32 = 20;

/// One transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Must not be lower than the store's epoch. A higher one raises it (`cluster recover`, `restore`).
    pub epoch: u64,
    /// The lowest `ENTRY_VERSION` that a member needs to apply this entry.
    pub min_version: u32,
    /// The Raft term in which the leader planned the entry.
    pub term: u64,
    /// The index of the last entry that had taken effect when this one was planned. If another entry has
    /// taken effect since, this one is dropped.
    pub planned_after: u64,
    /// Cluster time.
    pub at: Timestamp,
    /// The leader's wall clock, for display.
    pub wall: WallTime,
    /// The id of the user request, if the entry is for one.
    pub request: Option<RequestId>,
    /// The leader's digest at an earlier index, for members to compare with their own.
    pub check: Option<DigestCheck>,
    pub changes: Vec<Change>,
}

/// The state digest that all members must have at an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestCheck {
    pub index: u64,
    /// The leader's `DIGEST_VERSION`. A member with another version skips the comparison.
    pub version: u32,
    pub digest: [u8; 32],
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    Applied(Vec<Event>),
    /// Nothing changed. The proposer must discard everything that it planned on top of this entry.
    Dropped(DropReason),
    /// Nothing changed, not even the index: this member must stop rather than diverge.
    TooNew {
        min_version: u32,
    },
}

/// Why an entry had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum DropReason {
    #[error("planned in a different term than it was proposed in")]
    TermDiffers,
    #[error("planned against a stale state")]
    PlannedAfterDiffers,
    #[error("belongs to an earlier epoch")]
    EpochEnded,
    #[error("its request has already taken effect")]
    RequestSeen,
}

/// A committed change to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The Raft index of the entry.
    pub index: u64,
    pub wall: WallTime,
    pub kind: EventKind,
    /// The object's new state, or its last state if it was removed.
    pub object: Object,
    /// The object's state before an update.
    pub old: Option<Object>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventKind {
    Created,
    Updated,
    Removed,
}

/// The outcome of a user's request, kept so that a retry gets the same response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestOutcome {
    /// The Raft index at which the request took effect.
    pub index: u64,
    /// The cluster time at which it took effect. `None` for entries of version 2.
    pub at: Option<Timestamp>,
    /// The first service, stack, node, network, secret or config that the request created.
    pub created: Option<ObjectKey>,
}
