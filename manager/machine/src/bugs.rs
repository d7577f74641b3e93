//! Bugs that can be planted to prove that the simulator detects them.
//!
//! Without the `planted-bugs` feature every check is `false` at compile time, so none of this remains in the
//! product.

/// A bug in the state machine itself. The simulator plants others in the I/O layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bug {
    /// A write is reported to Raft as synced when it has only been requested.
    AcknowledgedBeforeSync,
    /// The reply is sent when the entry is proposed rather than when it is applied.
    AnsweredBeforeCommit,
    /// The store applies an entry even if the state that it was planned against is outdated.
    FenceSkipped,
    /// A session misses some events.
    EventDropped,
    /// A new leader starts planning before it has applied all entries of earlier terms.
    PlansBeforeEmptyEntry,
    /// Request ids are not deduplicated.
    RequestNotDeduplicated,
    /// A snapshot lacks the tasks.
    SnapshotMissesTable,
    /// A new leader reuses the node liveness data from its previous term as leader.
    LivenessNotRestarted,
    /// Nodes are not told to remove a deleted service's VIP.
    VipOfRemovedService,
    /// A learner is promoted to voter even if it is unresponsive.
    SilentMemberPromoted,
    /// A voter can be added as a learner, which demotes it.
    VoterAddedAsLearner,
    /// Snapshots sent to other members omit the learners.
    SnapshotWithoutLearners,
    /// A membership change is applied before its commit index is durable.
    MemberChangeNotSynced,
    /// A leader whose disk hangs or is nearly full does not hand over.
    UnfitLeaderStays,
    /// A member does not detect that its log lacks entries that it has acknowledged.
    OldCopyNotNoticed,
    /// A read is served from the local state without a read index.
    ReadNotConfirmed,
    /// A read index request is not retried, although its response may be lost.
    ReadNotRepeated,
}

/// The bug planted in this state machine, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BugSelection {
    bug: Option<Bug>,
}

impl BugSelection {
    /// Whether planted bugs take effect in this build.
    pub const POSSIBLE: bool = cfg!(feature = "planted-bugs");

    pub fn none() -> Self {
        Self::default()
    }

    pub fn one(bug: Bug) -> Self {
        Self { bug: Some(bug) }
    }

    pub(crate) fn has(self, bug: Bug) -> bool {
        Self::POSSIBLE && self.bug == Some(bug)
    }
}
