//! Distinguishes a slow member from a failed one.
//!
//! An overloaded machine can keep a manager from running for longer than an election timeout, but its kernel still
//! accepts TCP connections. The I/O layer probes each silent member that way. While the probes succeed, Raft does not
//! time out on the member, up to `MAX_SILENCE`. A member that has crashed or lost power fails the probe, so it is
//! replaced without delay. The time for which the leader waits does not count against that member's own node.
//!
//! The nodes whose heartbeats a silent member relays also get up to `MAX_SILENCE`, whether or not its host answers. They use that
//! time to connect to another manager.
//! The silence that causes an election also counts as missed heartbeats of the previous leader's node.

use super::{
    Now, StateMachine,
    config::{MAX_SILENCE, PROBE_AFTER},
};
use raft::eraftpb::{Message, MessageType};
use shoal_core::{
    model::NodeId,
    plan::{liveness::MAX_MISSED_HEARTBEATS, planner::PlannerInput},
};
use std::{collections::BTreeMap, time::Duration};

/// The last contact with each member that exchanges heartbeats with this one.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    members: BTreeMap<u64, Contact>,
    /// The last leader that this member followed, and the time of its last message.
    leader: Option<(u64, u64)>,
    /// The previous leader, while its node has less than the usual grace period.
    suspect: Option<u64>,
    /// The member that relayed each node's last heartbeat, and the time of its arrival.
    relays: BTreeMap<NodeId, (u64, u64)>,
    /// The last heartbeat response of each recent follower.
    responses: BTreeMap<u64, Response>,
}

/// Times in monotonic nanoseconds.
#[derive(Debug)]
struct Response {
    arrived: u64,
    /// When the clock was last stopped for the follower's nodes.
    excused: u64,
}

/// Times in monotonic nanoseconds.
#[derive(Debug)]
struct Contact {
    heartbeat: u64,
    /// The last heartbeat or successful probe.
    alive: u64,
}

impl Contacts {
    pub(crate) fn received(&mut self, message: &Message, now: Now) {
        let is_leader = self.leader.is_some_and(|(leader, _)| leader == message.from);
        if is_leader || message.get_msg_type() == MessageType::MsgHeartbeat {
            self.leader = Some((message.from, now.mono_ns));
        }
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            let arrived = now.mono_ns;
            let excused = now.mono_ns;
            self.responses.insert(message.from, Response { arrived, excused });
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                let heartbeat = now.mono_ns;
                let alive = now.mono_ns;
                self.members.insert(message.from, Contact { heartbeat, alive });
            }
            // The sender runs, but neither leads nor follows. It may have restarted or stepped down.
            MessageType::MsgRequestPreVote => self.forget(message.from),
            _ => {}
        }
    }

    pub(crate) fn forget(&mut self, member: u64) {
        self.members.remove(&member);
    }
}

impl StateMachine {
    /// Returns the members whose host the I/O layer should probe, each with the time since its last heartbeat or
    /// response. The result of a successful probe is `Input::HostAlive`.
    pub fn silent_members(&self, now: Now) -> BTreeMap<u64, Duration> {
        let is_expected = |member: u64| self.member.is_leader() || self.member.leader() == Some(member);
        let contacts = self.contacts.members.iter();
        contacts
            .filter(|(member, contact)| {
                is_expected(**member) && now.since(contact.alive) >= PROBE_AFTER * self.slowdown()
            })
            .map(|(member, contact)| (*member, now.since(contact.heartbeat)))
            .filter(|(_, silence)| *silence < MAX_SILENCE * self.slowdown())
            .collect()
    }

    /// Gives the previous leader's node only the rest of its heartbeats, as if it had been a follower.
    ///
    /// It keeps the grace period if it has handed over, or if less than one period would remain: then the election was
    /// slow, and the other managers may have been the ones that were cut off.
    pub(crate) fn suspect_predecessor(&mut self, now: Now) {
        let counted = PROBE_AFTER..=self.heartbeat_period() * (MAX_MISSED_HEARTBEATS - 1);
        let last = self
            .contacts
            .leader
            .take()
            .map(|(member, at)| (member, now.since(at)));
        let silent = last.filter(|(_, silence)| counted.contains(silence));
        self.contacts.suspect = silent.map(|(member, _)| member);
        if let Some((member, silence)) = silent {
            self.report_predecessor(member, silence, now);
        }
    }

    /// Records a Raft message. The first from a suspected leader gives its worker time to open a session.
    pub(crate) fn record_contact(&mut self, message: &Message, now: Now) {
        self.contacts.received(message, now);
        if let Some(member) = self.contacts.suspect.take_if(|member| *member == message.from) {
            self.report_predecessor(member, Duration::ZERO, now);
        }
    }

    fn report_predecessor(&mut self, member: u64, silence: Duration, now: Now) {
        if let Some(node) = self.node_of(member) {
            self.notify_planner(PlannerInput::Predecessor { node, silence }, now);
        }
    }

    fn node_of(&self, member: u64) -> Option<NodeId> {
        let view = self.store.view();
        let node = view
            .managers()
            .find(|node| node.manager.as_ref().is_some_and(|it| it.raft_id == member));
        node.map(|node| node.id.clone())
    }

    pub(crate) fn host_alive(&mut self, member: u64, now: Now) {
        let limit = MAX_SILENCE * self.slowdown();
        if let Some(contact) = self.contacts.members.get_mut(&member)
            && now.since(contact.heartbeat) < limit
        {
            contact.alive = now.mono_ns;
            self.member.keep_waiting_for(member);
            // Its worker stalls with it, whichever manager has that worker's session.
            if let Some(node) = self.node_of(member) {
                let silence = Duration::ZERO;
                self.notify_planner(PlannerInput::Delayed { node, silence }, now);
            }
        }
    }

    /// Records that `member` has relayed a heartbeat of `node`.
    pub(crate) fn record_relay(&mut self, member: u64, node: &NodeId, now: Now) {
        let relays = &mut self.contacts.relays;
        let view = self.store.view();
        relays.insert(node.clone(), (member, now.mono_ns));
        if relays.len() > 2 * view.node_count() {
            relays.retain(|node, _| view.node(node).is_some());
        }
    }

    /// Stops the clock for the other nodes whose heartbeats pass through a silent follower.
    pub(crate) fn excuse_relayed_nodes(&mut self, now: Now) {
        let limit = MAX_SILENCE * self.slowdown();
        let responses = &mut self.contacts.responses;
        responses.retain(|_, response| now.since(response.arrived) < limit);
        let mut silent = Vec::new();
        for (member, response) in responses {
            if now.since(response.excused) >= PROBE_AFTER {
                response.excused = now.mono_ns;
                silent.push((*member, response.arrived));
            }
        }
        for (member, silent_since) in silent {
            self.excuse_nodes_of(member, silent_since, now);
        }
    }

    fn excuse_nodes_of(&mut self, member: u64, silent_since: u64, now: Now) {
        let own = self.node_of(member);
        let relays = self.contacts.relays.iter();
        let relayed = relays.filter(|(node, (relay, _))| *relay == member && own.as_ref() != Some(node));
        let inputs = Vec::from_iter(relayed.map(|(node, (_, at))| PlannerInput::Delayed {
            node: node.clone(),
            silence: Duration::from_nanos(silent_since.saturating_sub(*at)),
        }));
        for input in inputs {
            self.notify_planner(input, now);
        }
    }
}
