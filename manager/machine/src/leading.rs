//! What a leader holds beside the applied state: the overlay, what is in flight, and cluster time.
//!
//! Made when the member's own term's empty entry is applied, thrown away when leadership is lost.

use super::{
    config::{MAX_BYTES_IN_FLIGHT, MAX_ENTRIES_IN_FLIGHT},
    io::{Now, ProposeError, Token},
    reports::Receipt,
};
use shoal_core::{model::Timestamp, request::Response, store::StoreView};
use std::{collections::VecDeque, time::Duration};

#[derive(Debug)]
pub(crate) enum Leadership {
    /// Another leads, or nobody.
    None,
    /// Elected; the empty entry of this term is not applied yet, so that nothing may be planned.
    Awaiting {
        term: u64,
    },
    Leading(Box<Leading>),
}

#[derive(Debug)]
pub(crate) struct Leading {
    pub(crate) term: u64,
    /// The applied state with everything in flight.
    pub(crate) overlay: StoreView,
    pub(crate) in_flight: VecDeque<InFlight>,
    pub(crate) bytes_in_flight: usize,
    /// They asked for a change of members that too few voters know of yet.
    pub(crate) changing_members: Vec<Waiting>,
    /// The change of members that was asked for whatever becomes of the majority.
    pub(crate) forced_change: Option<u64>,
    clock: ClusterClock,
    /// An entry was dropped: nothing is planned until everything proposed so far is applied.
    pub(crate) drain_to: Option<u64>,
}

/// One proposed entry, and whom to tell what became of it.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) index: u64,
    pub(crate) bytes: usize,
    pub(crate) waiting: Vec<Waiting>,
}

/// Someone who is answered once everything up to an entry has taken effect.
#[derive(Debug)]
pub(crate) enum Waiting {
    /// Whose write the entry is.
    Writer {
        token: Token,
        response: Response,
    },
    /// Whose answer was made from the overlay, and must not be given before that is certain.
    Reader {
        token: Token,
        result: Result<Response, ProposeError>,
    },
    Reports {
        via: Option<u64>,
        receipt: Receipt,
    },
}

impl Leading {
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
            changing_members: Vec::new(),
            forced_change: None,
            clock,
            drain_to: None,
        }
    }

    /// Cluster time: never before the last stamp.
    pub(crate) fn cluster_time(&self, now: Now) -> Timestamp {
        self.clock.at(now).max(self.overlay.now())
    }

    /// The caller's time of a deadline.
    pub(crate) fn mono_ns_of(&self, deadline: Timestamp) -> u64 {
        self.clock.mono_ns_of(deadline)
    }

    /// May another entry be proposed?
    pub(crate) fn has_room(&self) -> bool {
        self.drain_to.is_none()
            && self.in_flight.len() < MAX_ENTRIES_IN_FLIGHT
            && self.bytes_in_flight < MAX_BYTES_IN_FLIGHT
    }

    /// The entry in flight at this index, out of the queue.
    pub(crate) fn take(&mut self, index: u64) -> Option<InFlight> {
        let entry = self.in_flight.pop_front_if(|entry| entry.index == index)?;
        self.bytes_in_flight -= entry.bytes;
        Some(entry)
    }

    pub(crate) fn push(&mut self, entry: InFlight) {
        self.bytes_in_flight += entry.bytes;
        self.in_flight.push_back(entry);
    }
}

/// The leader's monotonic clock on top of the last stamp before it led.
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

    fn mono_ns_of(self, deadline: Timestamp) -> u64 {
        self.base_mono_ns
            .saturating_add(deadline.0.saturating_sub(self.base.0))
    }
}
