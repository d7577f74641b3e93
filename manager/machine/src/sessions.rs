//! Worker sessions on this member: sends assignments from the applied store and forwards liveness to the
//! leader.
//!
//! Any member can serve sessions. Open sessions, heartbeats and reports are forwarded to the leader, and open
//! sessions are announced again to each new leader.

use super::{Bug, Leadership, Now, Output, PeerMessage, StateMachine, member::mix, reports::Receipt};
use shoal_core::{
    model::{NodeDescription, NodeId},
    plan::{
        dispatcher::{Assignments, Position, Sessions},
        liveness,
        planner::PlannerInput,
    },
    store::{Event, StoreView},
};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug)]
pub(crate) struct OpenSessions {
    assigned: Sessions,
    descriptions: BTreeMap<NodeId, NodeDescription>,
    numbers: BTreeMap<NodeId, u64>,
    /// The time of each node's last message, in the caller's monotonic nanoseconds.
    last_seen: BTreeMap<NodeId, u64>,
    /// The session number counter. Its starting value is unique to this member and process.
    next: u64,
}

impl OpenSessions {
    pub(crate) fn new(raft_id: u64, seed: u64) -> Self {
        Self {
            assigned: Sessions::default(),
            descriptions: BTreeMap::new(),
            numbers: BTreeMap::new(),
            last_seen: BTreeMap::new(),
            next: mix(raft_id ^ mix(seed)),
        }
    }

    /// Returns the number of the node's current session.
    pub(crate) fn number(&self, node: &NodeId) -> Option<u64> {
        self.numbers.get(node).copied()
    }

    /// Returns the sessions whose nodes were seen recently.
    ///
    /// The connection of a node that lost power stays open for a while. Announcing its session would make a
    /// new leader consider the node alive.
    pub(crate) fn alive(&self, period: Duration, now: Now) -> Vec<(NodeId, NodeDescription)> {
        let timeout = period * liveness::MAX_MISSED_HEARTBEATS;
        let is_alive = |node: &NodeId| {
            let last_seen = self.last_seen.get(node);
            last_seen.is_some_and(|last_seen| now.since(*last_seen) < timeout)
        };
        let alive = self.descriptions.iter().filter(|(node, _)| is_alive(node));
        alive
            .map(|(node, description)| (node.clone(), description.clone()))
            .collect()
    }

    fn mark_seen(&mut self, node: &NodeId, now: Now) {
        if self.numbers.contains_key(node) {
            self.last_seen.insert(node.clone(), now.mono_ns);
        }
    }
}

impl StateMachine {
    pub(crate) fn open_session(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        self.sessions.next = self.sessions.next.wrapping_add(1);
        self.sessions.numbers.insert(node.clone(), self.sessions.next);
        self.sessions.mark_seen(&node, now);
        self.sessions
            .descriptions
            .insert(node.clone(), description.clone());
        self.send_opening(&node);
        self.report_session(node, description, now);
    }

    pub(crate) fn update_description(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        self.sessions.mark_seen(&node, now);
        if self.sessions.descriptions.contains_key(&node) {
            self.sessions
                .descriptions
                .insert(node.clone(), description.clone());
            self.report_session(node, description, now);
        }
    }

    pub(crate) fn close_session(&mut self, node: &NodeId, goodbye: bool, now: Now) {
        self.sessions.assigned.close(node);
        self.sessions.numbers.remove(node);
        self.sessions.last_seen.remove(node);
        if self.sessions.descriptions.remove(node).is_none() {
            return;
        }
        if goodbye && !self.notify_planner(PlannerInput::Goodbye { node: node.clone() }, now) {
            self.forward_to_leader(PeerMessage::Goodbye(node.clone()));
        }
    }

    pub(crate) fn resync_session(&mut self, node: &NodeId) {
        if self.sessions.assigned.is_open(node) {
            self.send_opening(node);
        }
    }

    /// Sends full assignments to every session after the store was replaced.
    pub(crate) fn resync_all_sessions(&mut self) {
        let nodes: Vec<NodeId> = self.sessions.descriptions.keys().cloned().collect();
        for node in nodes {
            self.resync_session(&node);
        }
    }

    /// Handles a worker's heartbeat. If the store does not have the node's current description, also sends
    /// that to the leader again: it may have been lost, or have arrived before the node was known.
    pub(crate) fn heartbeat(&mut self, node: NodeId, applied_tables: Option<Position>, now: Now) {
        self.sessions.mark_seen(&node, now);
        let stored = self
            .store
            .view()
            .node(&node)
            .and_then(|node| node.description.as_ref());
        let described = self.sessions.descriptions.get(&node);
        if let Some(description) = described.filter(|described| stored != Some(described)).cloned() {
            self.report_session(node.clone(), description, now);
        }
        let applied_tables = applied_tables.map(|reported| {
            self.sessions
                .assigned
                .applied_position(self.store.view(), &node, reported)
        });
        if self.is_established() {
            self.notify_planner(PlannerInput::Heartbeat { node, applied_tables }, now);
        } else {
            self.forward_to_leader(PeerMessage::Heartbeat(node, applied_tables));
        }
    }

    /// Sends a heartbeat on behalf of each local session that was alive until recently. It confirms no network
    /// tables. The I/O layer closes the session of a dead node once its connection times out.
    pub(crate) fn vouch_for_sessions(&mut self, now: Now) {
        for (node, _) in self.sessions.alive(self.heartbeat_period(), now) {
            self.heartbeat(node, Some(Position::default()), now);
        }
    }

    /// Sends each local session the assignment changes caused by `events`.
    pub(crate) fn assign(&mut self, view: &StoreView, events: &[Event]) {
        for (node, assignments) in self.sessions.assigned.handle(view, events) {
            self.send_assignments(node, assignments);
        }
    }

    /// Announces all live local sessions to a new leader.
    pub(crate) fn announce_sessions(&mut self, now: Now) {
        if self.member.is_leader() {
            return;
        }
        let sessions = self.sessions.alive(self.heartbeat_period(), now);
        if !sessions.is_empty() {
            self.forward_to_leader(PeerMessage::SessionsOpen(sessions));
        }
    }

    pub(crate) fn handle_peer_message(&mut self, from: u64, message: PeerMessage, now: Now) {
        match message {
            PeerMessage::ReportsTaken {
                node,
                session,
                sequence,
            } => {
                let receipt = Receipt {
                    node,
                    session,
                    sequence,
                };
                self.acknowledge_reports(None, receipt);
            }
            PeerMessage::Reports {
                node,
                session,
                sequence,
                reports,
            } => {
                let receipt = Receipt {
                    node,
                    session,
                    sequence,
                };
                self.handle_reports(Some(from), receipt, reports, now);
            }
            PeerMessage::Heartbeat(node, applied_tables) => {
                self.record_relay(from, &node, now);
                self.notify_planner(PlannerInput::Heartbeat { node, applied_tables }, now);
            }
            PeerMessage::SessionsOpen(sessions) => {
                for (node, description) in sessions {
                    self.record_relay(from, &node, now);
                    let description = Box::new(description);
                    self.notify_planner(PlannerInput::Opened { node, description }, now);
                }
            }
            PeerMessage::Goodbye(node) => {
                self.notify_planner(PlannerInput::Goodbye { node }, now);
            }
        }
    }

    /// Forwards a message to the leader if it is known and is another member. Lost messages are resent later.
    pub(crate) fn forward_to_leader(&mut self, message: PeerMessage) {
        if let Some(to) = self.member.leader().filter(|leader| *leader != self.member.id()) {
            self.outputs.push(Output::Peer {
                to,
                message: Box::new(message),
            });
        }
    }

    fn report_session(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        if self.is_established() {
            let description = Box::new(description);
            self.notify_planner(PlannerInput::Opened { node, description }, now);
        } else {
            self.forward_to_leader(PeerMessage::SessionsOpen(vec![(node, description)]));
        }
    }

    /// Passes `input` to the planner if this member is the leader and has caught up. Returns false if it was
    /// not accepted; the sender then resends it.
    pub(crate) fn notify_planner(&mut self, input: PlannerInput, now: Now) -> bool {
        let Leadership::Leading(leading) = &self.leadership else {
            return false;
        };
        let cluster_now = leading.cluster_time(now);
        self.planning.handle(&leading.overlay, input, cluster_now).is_ok()
    }

    fn send_opening(&mut self, node: &NodeId) {
        let opening = Box::new(self.sessions.assigned.open(self.store.view(), node));
        let node = node.clone();
        self.outputs.push(Output::Opening { node, opening });
    }

    fn send_assignments(&mut self, node: NodeId, mut assignments: Assignments) {
        if self.config.bugs.has(Bug::VipOfRemovedService) {
            assignments.tables.services.retain(|_, service| service.is_some());
        }
        self.outputs.push(Output::Assignments {
            node,
            assignments: Box::new(assignments),
        });
    }
}
