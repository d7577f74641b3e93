//! Leader-only state: in-flight entries, the overlay (the applied state plus those entries) and the cluster
//! clock.
//!
//! It is created when the empty entry of the leader's own term is applied, and discarded when leadership is
//! lost.

use super::{
    config::{MAX_BYTES_IN_FLIGHT, MAX_ENTRIES_IN_FLIGHT},
    io::{Now, ProposeError, Token},
    reports::Receipt,
};
use shoal_core::{model::Timestamp, request::Response, store::StoreView};
use std::{collections::VecDeque, time::Duration};

#[derive(Debug)]
pub(crate) enum Leadership {
    /// This member is not the leader.
    None,
    /// Elected, but not planning yet. The state is current only once the empty entry that Raft appends at the
    /// start of a term has been applied.
    Awaiting {
        term: u64,
    },
    Leading(Box<LeaderContext>),
}

#[derive(Debug)]
pub(crate) struct LeaderContext {
    pub(crate) term: u64,
    /// The applied state plus all in-flight entries.
    pub(crate) overlay: StoreView,
    pub(crate) in_flight: VecDeque<InFlightEntry>,
    pub(crate) bytes_in_flight: usize,
    /// Callers whose membership change is applied but not yet known to a quorum of voters.
    pub(crate) member_change_waiters: Vec<Waiter>,
    /// The index of a membership change that was forced regardless of quorum.
    pub(crate) forced_change: Option<u64>,
    clock: ClusterClock,
    /// Set when a proposed entry did not take effect, which makes `overlay` wrong. Planning pauses until all
    /// entries up to this index are applied, and `overlay` is then rebuilt.
    pub(crate) drain_to: Option<u64>,
}

/// A proposed entry and the callers waiting for its outcome.
#[derive(Debug)]
pub(crate) struct InFlightEntry {
    pub(crate) index: u64,
    pub(crate) bytes: usize,
    pub(crate) waiters: Vec<Waiter>,
}

/// A caller that gets its reply once an entry and all earlier ones have been applied.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// The caller whose write is in the entry.
    Writer {
        token: Token,
        response: Response,
    },
    /// A caller whose request added no entry, for example a rejected one. Its result was computed from
    /// in-flight entries, so it is withheld until they are applied.
    Reader {
        token: Token,
        result: Result<Response, ProposeError>,
    },
    Reports {
        via: Option<u64>,
        receipt: Receipt,
    },
}

impl LeaderContext {
    pub(crate) fn new(term: u64, overlay: StoreView, now: Now) -> Self {
        let clock = ClusterClock {
            base: overlay.now(),
            base_mono_ns: now.mono_ns,
        };
        Self {
            term,
            overlay,
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            member_change_waiters: Vec::new(),
            forced_change: None,
            clock,
            drain_to: None,
        }
    }

    /// Returns the cluster time, which is never earlier than the last entry's timestamp.
    pub(crate) fn cluster_time(&self, now: Now) -> Timestamp {
        self.clock.at(now).max(self.overlay.now())
    }

    /// Converts a deadline in cluster time to the caller's monotonic time.
    pub(crate) fn to_mono_ns(&self, deadline: Timestamp) -> u64 {
        self.clock.to_mono_ns(deadline)
    }

    /// Returns whether another entry may be proposed.
    pub(crate) fn has_capacity(&self) -> bool {
        self.drain_to.is_none()
            && self.in_flight.len() < MAX_ENTRIES_IN_FLIGHT
            && self.bytes_in_flight < MAX_BYTES_IN_FLIGHT
    }

    /// Removes and returns the oldest in-flight entry if it has this index.
    pub(crate) fn take(&mut self, index: u64) -> Option<InFlightEntry> {
        let entry = self.in_flight.pop_front_if(|entry| entry.index == index)?;
        self.bytes_in_flight -= entry.bytes;
        Some(entry)
    }

    pub(crate) fn push(&mut self, entry: InFlightEntry) {
        self.bytes_in_flight += entry.bytes;
        self.in_flight.push_back(entry);
    }
}

/// Cluster time: the last timestamp before this member became leader, plus the monotonic time since.
#[derive(Clone, Copy, Debug)]
struct ClusterClock {
    base: Timestamp,
    base_mono_ns: u64,
}

impl ClusterClock {
    fn at(self, now: Now) -> Timestamp {
        self.base.after(Duration::from_nanos(
            now.mono_ns.saturating_sub(self.base_mono_ns),
        ))
    }

    fn to_mono_ns(self, deadline: Timestamp) -> u64 {
        self.base_mono_ns
            .saturating_add(deadline.0.saturating_sub(self.base.0))
    }
}
