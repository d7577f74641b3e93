//! Distinguishes a slow member from a failed one.
//!
//! An overloaded machine can keep a manager from running for longer than an election timeout, but its kernel still
//! accepts TCP connections. The I/O layer probes each silent member that way. While the probes succeed, Raft does not
//! time out on the member, up to `MAX_SILENCE`. A member that has crashed or lost power fails the probe, so it is
//! replaced without delay.

use super::{
    Now, StateMachine,
    config::{MAX_SILENCE, PROBE_AFTER},
};
use raft::eraftpb::{Message, MessageType};
use std::{collections::BTreeMap, time::Duration};

/// The last contact with each member that exchanges heartbeats with this one.
#[derive(Debug, Default)]
pub(crate) struct Contacts(BTreeMap<u64, Contact>);

/// Times in monotonic nanoseconds.
#[derive(Debug)]
struct Contact {
    heartbeat: u64,
    /// The last heartbeat or successful probe.
    alive: u64,
}

impl Contacts {
    pub(crate) fn received(&mut self, message: &Message, now: Now) {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                let (heartbeat, alive) = (now.mono_ns, now.mono_ns);
                self.0.insert(message.from, Contact { heartbeat, alive });
            }
            // The sender runs, but neither leads nor follows. It may have restarted or stepped down.
            MessageType::MsgRequestPreVote => self.forget(message.from),
            _ => {}
        }
    }

    pub(crate) fn forget(&mut self, member: u64) {
        self.0.remove(&member);
    }
}

impl StateMachine {
    /// Returns the members whose host the I/O layer should probe, each with the time since its last heartbeat or
    /// response. The result of a successful probe is `Input::HostAlive`.
    pub fn silent_members(&self, now: Now) -> BTreeMap<u64, Duration> {
        let is_expected = |member: u64| self.member.is_leader() || self.member.leader() == Some(member);
        let contacts = self.contacts.0.iter();
        contacts
            .filter(|(member, contact)| {
                is_expected(**member) && now.since(contact.alive) >= PROBE_AFTER * self.slowdown()
            })
            .map(|(member, contact)| (*member, now.since(contact.heartbeat)))
            .filter(|(_, silence)| *silence < MAX_SILENCE * self.slowdown())
            .collect()
    }

    pub(crate) fn host_alive(&mut self, member: u64, now: Now) {
        let limit = MAX_SILENCE * self.slowdown();
        if let Some(contact) = self.contacts.0.get_mut(&member)
            && now.since(contact.heartbeat) < limit
        {
            contact.alive = now.mono_ns;
            self.member.keep_waiting_for(member);
        }
    }
}
