//! Bugs that can be planted, so that the simulator can prove that it would find them.
//!
//! Without the feature `planted-bugs` every question is answered `false` at compile time, and nothing of
//! this is left in the product.

/// One bug in the machine itself. The simulator plants others around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bug {
    /// Raft is told that a write is synced when it was only asked for.
    AcknowledgedBeforeSync,
    /// The user is answered when the entry is proposed, not when it is applied.
    AnsweredBeforeCommit,
    /// An entry is applied whatever state it was planned against.
    FenceSkipped,
    /// A session misses some events.
    EventDropped,
    /// A new leader plans before its own term's empty entry is applied.
    PlansBeforeEmptyEntry,
    /// A request id is not looked up.
    RequestNotDeduplicated,
    /// A snapshot lacks the tasks.
    SnapshotMissesTable,
    /// A new leader goes by what it heard of nodes when it last led.
    LivenessNotRestarted,
    /// Nodes are not told that a service has left their tables.
    VipOfRemovedService,
    /// A learner gets its vote whether it answers or not.
    SilentMemberPromoted,
    /// A member with a vote can be added as a learner, which takes its vote.
    VoterAddedAsLearner,
    /// Snapshots for others do not name the members without a vote.
    SnapshotWithoutLearners,
    /// A change of members is applied before a restart would know that it is committed.
    MemberChangeNotSynced,
    /// A leader whose disk hangs or is nearly full leads on.
    UnfitLeaderStays,
    /// A member does not notice that its log is older than what it has acknowledged.
    OldCopyNotNoticed,
    /// A read is answered from what is applied here.
    ReadNotConfirmed,
    /// A read waits for one answer, which may be lost.
    ReadNotRepeated,
}

/// The bug planted in this machine, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    bug: Option<Bug>,
}

impl Planted {
    /// Does a planted bug take effect in this build?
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
