//! Which other members answer, and how fast.
//!
//! Fed with every Raft message that is sent and received. Changes of members and hand-overs ask it whom they can count
//! on; it decides nothing itself.

use super::{Now, config::ANSWER_PATIENCE};
use raft::eraftpb::{Message, MessageType};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Default)]
pub(crate) struct Peers(BTreeMap<u64, Peer>);

/// One other member. Times are the caller's monotonic nanoseconds.
#[derive(Debug, Default)]
struct Peer {
    heard: Option<u64>,
    /// When the heartbeat was sent whose answer is timed.
    timed: Option<u64>,
    round_trip: Option<Duration>,
}

impl Peers {
    pub(crate) fn sent(&mut self, messages: &[Message], now: Now) {
        let heartbeats = messages
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgHeartbeat);
        for message in heartbeats {
            let peer = self.0.entry(message.to).or_default();
            // An answer that was lost must not be waited for: the next one would seem slow.
            let lost = peer.timed.is_some_and(|sent| since(sent, now) > ANSWER_PATIENCE);
            if peer.timed.is_none() || lost {
                peer.timed = Some(now.mono_ns);
            }
        }
    }

    pub(crate) fn received(&mut self, message: &Message, now: Now) {
        let peer = self.0.entry(message.from).or_default();
        peer.heard = Some(now.mono_ns);
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && let Some(sent) = peer.timed.take()
        {
            peer.round_trip = Some(since(sent, now));
        }
    }

    /// Has the member been heard within the shortest election timeout?
    pub(crate) fn answers(&self, member: u64, now: Now) -> bool {
        self.silence(member, now)
            .is_some_and(|silence| silence <= ANSWER_PATIENCE)
    }

    /// How long the member has been silent; `None` if it was never heard.
    pub(crate) fn silence(&self, member: u64, now: Now) -> Option<Duration> {
        self.0.get(&member)?.heard.map(|heard| since(heard, now))
    }

    pub(crate) fn round_trip(&self, member: u64) -> Option<Duration> {
        self.0.get(&member)?.round_trip
    }

    /// Forgets a member that was removed.
    pub(crate) fn forget(&mut self, member: u64) {
        self.0.remove(&member);
    }
}

fn since(then: u64, now: Now) -> Duration {
    Duration::from_nanos(now.mono_ns.saturating_sub(then))
}
