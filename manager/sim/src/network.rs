//! The simulated network: latency, loss, duplication, delay, and links cut in one or both directions.
//!
//! Raft and peer messages may be lost, duplicated and reordered. Sessions are ordered streams that break as a
//! whole when a message is lost.

use super::{
    counters::{Counters, Fault},
    rng::Rng,
};
use std::collections::{BTreeMap, BTreeSet};

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Endpoint {
    Member(usize),
    Worker(usize),
    Client,
}

#[derive(Debug, Default)]
pub(super) struct Network {
    cut: BTreeSet<(Endpoint, Endpoint)>,
    /// Probabilities per thousand messages.
    pub(super) loss: u32,
    pub(super) duplicate: u32,
    pub(super) late: u32,
    /// The additional latency between users and members, in each direction.
    pub(super) client_latency: u64,
    /// The arrival time of each stream's last message, which later messages must not overtake.
    streams: BTreeMap<(Endpoint, Endpoint), u64>,
}

pub(super) const MS: u64 = 1_000_000;

impl Network {
    pub(super) fn cut(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.insert((from, to));
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        (self.loss, self.duplicate, self.late) = (0, 0, 0);
    }

    pub(super) fn restore_link(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.remove(&(from, to));
    }

    /// Returns whether no link is cut and no messages are lost, duplicated or delayed.
    pub(super) fn is_healthy(&self) -> bool {
        self.cut.is_empty() && (self.loss, self.duplicate, self.late) == (0, 0, 0)
    }

    /// Returns the arrival times of a message: none if it is lost, several if it is duplicated.
    pub(super) fn datagram(
        &mut self,
        rng: &mut Rng,
        now: u64,
        link: (Endpoint, Endpoint),
        counters: &mut Counters,
    ) -> Vec<u64> {
        if self.cut.contains(&link) {
            return Vec::new();
        }
        if rng.chance(self.loss) {
            counters.fault(Fault::MessageLost);
            return Vec::new();
        }
        let is_client = link.0 == Endpoint::Client || link.1 == Endpoint::Client;
        let now = now + if is_client { self.client_latency } else { 0 };
        let mut times = vec![now + latency(rng)];
        if rng.chance(self.late) {
            counters.fault(Fault::MessageLate);
            times[0] += rng.between(20 * MS, 900 * MS);
        }
        if rng.chance(self.duplicate) {
            counters.fault(Fault::MessageRepeated);
            times.push(now + latency(rng) + rng.between(0, 300 * MS));
        }
        times
    }

    /// Returns the arrival time of a stream message, or `None` if the stream breaks.
    pub(super) fn stream(&mut self, rng: &mut Rng, now: u64, link: (Endpoint, Endpoint)) -> Option<u64> {
        if self.cut.contains(&link) || rng.chance(self.loss / 8) {
            return None;
        }
        let at = self.streams.entry(link).or_default();
        *at = (*at + 1).max(now + latency(rng));
        Some(*at)
    }
}

fn latency(rng: &mut Rng) -> u64 {
    rng.between(MS / 10, 2 * MS)
}
