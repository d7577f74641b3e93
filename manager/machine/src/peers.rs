//! Tracks which other members are responsive and their round-trip times.
//!
//! It observes every Raft message sent and received. Membership changes and leadership transfers use it to
//! find responsive members.

use super::{Now, config::PEER_TIMEOUT};
use raft::eraftpb::{Message, MessageType};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Default)]
pub(crate) struct Peers(BTreeMap<u64, Peer>);

/// The state of another member. Times are in the caller's monotonic nanoseconds.
#[derive(Debug, Default)]
struct Peer {
    last_seen: Option<u64>,
    /// The send time of the heartbeat whose round trip is being measured.
    probe_sent: Option<u64>,
    round_trip: Option<Duration>,
    /// Whether its last heartbeat response reported a shortage of CPU or disk time.
    is_delayed: bool,
}

impl Peers {
    pub(crate) fn sent(&mut self, messages: &[Message], now: Now) {
        let heartbeats = messages
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgHeartbeat);
        for message in heartbeats {
            let peer = self.0.entry(message.to).or_default();
            // Start a new measurement if none is running or the last response was lost. Otherwise the next
            // response would be timed from an old heartbeat.
            let lost = peer.probe_sent.is_some_and(|sent| now.since(sent) > PEER_TIMEOUT);
            if peer.probe_sent.is_none() || lost {
                peer.probe_sent = Some(now.mono_ns);
            }
        }
    }

    pub(crate) fn received(&mut self, message: &Message, now: Now) {
        let peer = self.0.entry(message.from).or_default();
        peer.last_seen = Some(now.mono_ns);
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            peer.is_delayed = message.priority < 0;
            if let Some(sent) = peer.probe_sent.take() {
                peer.round_trip = Some(now.since(sent));
            }
        }
    }

    pub(crate) fn is_delayed(&self, member: u64) -> bool {
        self.0.get(&member).is_some_and(|peer| peer.is_delayed)
    }

    /// Returns whether a message from the member arrived within the shortest election timeout.
    pub(crate) fn is_responsive(&self, member: u64, slowdown: u32, now: Now) -> bool {
        self.silence(member, now)
            .is_some_and(|silence| silence <= PEER_TIMEOUT * slowdown)
    }

    /// Returns the time since the member's last message, or `None` if none was ever received.
    pub(crate) fn silence(&self, member: u64, now: Now) -> Option<Duration> {
        self.0
            .get(&member)?
            .last_seen
            .map(|last_seen| now.since(last_seen))
    }

    pub(crate) fn round_trip(&self, member: u64) -> Option<Duration> {
        self.0.get(&member)?.round_trip
    }

    /// Drops the state of a removed member.
    pub(crate) fn forget(&mut self, member: u64) {
        self.0.remove(&member);
    }
}
