//! The entries of the Raft log, and the results of applying them.
//!
//! The state machine builds entries from plans and adds the fencing fields (`epoch`, `term`,
//! `planned_after`), which let the store drop an outdated entry. The codec in `api` encodes entries, and the
//! store applies them. Every member drops the same entries.

use super::object::{Change, Object, ObjectKey};
use crate::model::{RequestId, Timestamp, WallTime};
use serde::{Deserialize, Serialize};

/// The newest entry format that this build supports. A member stops when it meets a higher one. A leader
/// writes the newest format that all members support, but no newer one than the last release's until the upgrade is
/// finalised.
///
/// Each format added:
/// - 2: networks
/// - 3: time-based expiry of request ids
/// - 4: secrets, configs, dependencies, rollbacks, more container options
/// - 5: jobs, generic resources, GPUs, volume locations, `allow_privileged`
/// - 6: static addresses, swap limits, domain names, lifecycle hooks
/// - 7: shared PID and IPC namespaces, image mounts, block I/O limits, static MAC addresses
/// - 8: standalone containers
/// - 9: encrypted networks, published port ranges, links
/// - 10: node key rotation, path faults, SCTP ports, multiple subnets, IPv6-only networks, excluded
///   addresses, macvlan and ipvlan, unconfined system paths, stack history, restarts with a dependency
/// - 11: data path port, snapshot settings, autolock, external CAs, seccomp profiles, `bind-recursive`, the
///   worker's `model_version`
/// - 12: reported bind sources, failed stack revisions, users, `legacy_admins`
/// - 13: what the Docker API needs of containers, networks and services
///   - `docker_spec`, `previous_spec`, `selected_platforms`
///   - networks of one node, host gateways, driver options of attachments
///   - containers that a worker manages (`node_scoped`)
///   - cgroup settings, sandbox, `ipc=none`, unset variables, console size, literal text
/// - 14: backup stores and policies, volume records and operations, a node's volume drivers
/// - 15: routes, certificates, canaries, HTTP and TCP health checks
/// - 16: cron schedules, autoscaling, rebalancing, affinity, constraints with `in` and `exists`
/// - 17: roles, tokens, the stacks that volumes belong to, the dashboard's host
/// - 18: data identities, backup histories, pins and excludes, alerts, floating addresses, options of routes,
///   DNS-01, and ports for one IP family or some subnets
/// - 19: the outcomes of revisions, the revisions of a deploy, who began a rollback, typed reasons, user namespaces,
///   the default limit on processes, and quotas
pub const ENTRY_VERSION: u32 = 19;

/// The format assumed for members that report none, as those of version 2 did.
pub const OLDEST_VERSION: u32 = 2;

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
