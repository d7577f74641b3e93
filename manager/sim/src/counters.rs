//! Coverage counters: how often each fault was injected, and how often tasks waited for each reason
//! (`WaitCode`).
//!
//! A test sums them over many seeds and requires all to be nonzero, since a fault that never occurs proves
//! nothing.

use crate::RequestKind;
use shoal_core::model::WaitCode;
use std::collections::BTreeMap;

macro_rules! faults {
    ($($name:ident),* $(,)?) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault { $($name),* }

        impl Fault {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

faults! {
    MessageLost,
    MessageLate,
    MessageRepeated,
    Partition,
    OneWayPartition,
    MemberHalfConnected,
    MemberIsolated,
    MemberCrashed,
    UnsyncedLost,
    CommitIndexLost,
    WriteTorn,
    DiskFull,
    DiskNearlyFull,
    DiskStalled,
    DiskHung,
    OldCopyRestored,
    ClockJumped,
    WallClockJumped,
    MemberPaused,
    MemberSlow,
    MemberStopped,
    LeaderCrashed,
    ReleaseChanged,
    WorkerRestarted,
    WorkerCut,
    WorkerHalfConnected,
    WorkerFrozen,
    WorkerDiskSlow,
    TransitionInterrupted,
    HandoverDuringWrite,
    ClientDistant,
    WorkerUnhealthy,
    WorkerRebooted,
    SessionBroken,
    StaleProposal,
    SnapshotInstalled,
    SnapshotLost,
    LeadershipLost,
    MembershipChanged,
    MemberLost,
    InvalidMemberChange,
    TaskFailed,
    RestartedInPlace,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub faults: BTreeMap<Fault, u64>,
    pub waits: BTreeMap<WaitCode, u64>,
    /// The requests that were accepted.
    pub requests: BTreeMap<RequestKind, u64>,
    /// Successful user writes.
    pub acknowledged: u64,
    pub refused: u64,
    pub outcome_unknown: u64,
    /// Successful reads.
    pub reads: u64,
    pub reads_refused: u64,
    /// Number of times a worker's network tables were compared with the state.
    pub tables: u64,
}

impl Counters {
    pub(super) fn fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub(super) fn wait(&mut self, code: WaitCode) {
        *self.waits.entry(code).or_default() += 1;
    }

    pub fn add(&mut self, other: &Self) {
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (code, count) in &other.waits {
            *self.waits.entry(*code).or_default() += count;
        }
        for (kind, count) in &other.requests {
            *self.requests.entry(*kind).or_default() += count;
        }
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.outcome_unknown += other.outcome_unknown;
        self.reads += other.reads;
        self.reads_refused += other.reads_refused;
        self.tables += other.tables;
    }

    /// Returns the faults that were never injected.
    pub fn missing_faults(&self) -> Vec<Fault> {
        Fault::ALL
            .iter()
            .copied()
            .filter(|fault| !self.faults.contains_key(fault))
            .collect()
    }

    /// Returns the kinds of request that were never accepted.
    pub fn missing_requests(&self) -> Vec<RequestKind> {
        let kinds = RequestKind::ALL.iter().copied();
        kinds.filter(|kind| !self.requests.contains_key(kind)).collect()
    }

    /// Returns the wait codes that were never seen.
    pub fn missing_waits(&self) -> Vec<WaitCode> {
        WaitCode::ALL
            .iter()
            .copied()
            .filter(|code| !self.waits.contains_key(code))
            .collect()
    }
}
