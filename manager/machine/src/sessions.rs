//! Workers' sessions on this member: assignments out of the applied store, liveness on to the leader.
//!
//! Any member serves sessions. What the leader must know of them (that they are open, that they live,
//! what they report) is passed on to it, and told again to every new one.

use super::{Bug, Leadership, Machine, Now, Output, PeerMessage, member::mix, reports::Receipt};
use shoal_core::{
    dispatcher::{Assignments, Position, Sessions},
    liveness,
    model::{NodeDescription, NodeId},
    planner::PlannerInput,
    store::{Event, StoreView},
};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug)]
pub(crate) struct OpenSessions {
    assigned: Sessions,
    descriptions: BTreeMap<NodeId, NodeDescription>,
    numbers: BTreeMap<NodeId, u64>,
    /// When each node was last heard, in the caller's monotonic nanoseconds.
    heard: BTreeMap<NodeId, u64>,
    /// No other member and no earlier process counts from here.
    next: u64,
}

impl OpenSessions {
    pub(crate) fn new(raft_id: u64, seed: u64) -> Self {
        Self {
            assigned: Sessions::default(),
            descriptions: BTreeMap::new(),
            numbers: BTreeMap::new(),
            heard: BTreeMap::new(),
            next: mix(raft_id ^ mix(seed)),
        }
    }

    /// Of the node's present session.
    pub(crate) fn number(&self, node: &NodeId) -> Option<u64> {
        self.numbers.get(node).copied()
    }

    /// The sessions whose nodes were heard lately. The connection of a node that lost its power stays open for a while: a
    /// new leader that heard of its session would take the node for alive.
    pub(crate) fn alive(&self, period: Duration, now: Now) -> Vec<(NodeId, NodeDescription)> {
        let patience = u64::try_from((period * liveness::MISSED).as_nanos()).unwrap_or(u64::MAX);
        let is_alive = |node: &NodeId| {
            let heard = self.heard.get(node);
            heard.is_some_and(|heard| now.mono_ns.saturating_sub(*heard) < patience)
        };
        let alive = self.descriptions.iter().filter(|(node, _)| is_alive(node));
        alive
            .map(|(node, description)| (node.clone(), description.clone()))
            .collect()
    }

    fn hear(&mut self, node: &NodeId, now: Now) {
        if self.numbers.contains_key(node) {
            self.heard.insert(node.clone(), now.mono_ns);
        }
    }
}

impl Machine {
    pub(crate) fn open_session(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        self.sessions.next = self.sessions.next.wrapping_add(1);
        self.sessions.numbers.insert(node.clone(), self.sessions.next);
        self.sessions.hear(&node, now);
        self.sessions
            .descriptions
            .insert(node.clone(), description.clone());
        self.send_opening(&node);
        self.tell_of_session(node, description, now);
    }

    pub(crate) fn describe(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        self.sessions.hear(&node, now);
        if self.sessions.descriptions.contains_key(&node) {
            self.sessions
                .descriptions
                .insert(node.clone(), description.clone());
            self.tell_of_session(node, description, now);
        }
    }

    pub(crate) fn close_session(&mut self, node: &NodeId, goodbye: bool, now: Now) {
        self.sessions.assigned.close(node);
        self.sessions.numbers.remove(node);
        self.sessions.heard.remove(node);
        if self.sessions.descriptions.remove(node).is_none() {
            return;
        }
        if goodbye && !self.tell_planner(PlannerInput::Goodbye { node: node.clone() }, now) {
            self.pass_on(PeerMessage::Goodbye(node.clone()));
        }
    }

    pub(crate) fn resync_session(&mut self, node: &NodeId) {
        if self.sessions.assigned.is_open(node) {
            self.send_opening(node);
        }
    }

    /// The store was replaced: everyone is told everything.
    pub(crate) fn resync_all_sessions(&mut self) {
        let nodes: Vec<NodeId> = self.sessions.descriptions.keys().cloned().collect();
        for node in nodes {
            self.resync_session(&node);
        }
    }

    /// A sign of life. It is also what brings a description through that got lost on its way to the
    /// leader, or came before its node was known.
    pub(crate) fn heartbeat(&mut self, node: NodeId, in_force: Option<Position>, now: Now) {
        self.sessions.hear(&node, now);
        let stored = self
            .store
            .view()
            .node(&node)
            .and_then(|node| node.description.as_ref());
        let described = self.sessions.descriptions.get(&node);
        if let Some(description) = described.filter(|described| stored != Some(described)).cloned() {
            self.tell_of_session(node.clone(), description, now);
        }
        let in_force = in_force.map(|said| self.sessions.assigned.in_force(self.store.view(), &node, said));
        if self.is_established() {
            self.tell_planner(PlannerInput::Heartbeat { node, in_force }, now);
        } else {
            self.pass_on(PeerMessage::Heartbeat(node, in_force));
        }
    }

    /// What new events mean for the sessions here.
    pub(crate) fn assign(&mut self, view: &StoreView, events: &[Event]) {
        for (node, assignments) in self.sessions.assigned.handle(view, events) {
            self.send_assignments(node, assignments);
        }
    }

    /// Tells a new leader of every session here.
    pub(crate) fn announce_sessions(&mut self, now: Now) {
        if self.member.is_leader() {
            return;
        }
        let sessions = self.sessions.alive(self.heartbeat_period(), now);
        if !sessions.is_empty() {
            self.pass_on(PeerMessage::SessionsOpen(sessions));
        }
    }

    pub(crate) fn hear_peer(&mut self, from: u64, message: PeerMessage, now: Now) {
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
                self.reports_taken(None, receipt);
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
                self.take_reports(Some(from), receipt, reports, now);
            }
            PeerMessage::Heartbeat(node, in_force) => {
                self.tell_planner(PlannerInput::Heartbeat { node, in_force }, now);
            }
            PeerMessage::SessionsOpen(sessions) => {
                for (node, description) in sessions {
                    let description = Box::new(description);
                    self.tell_planner(PlannerInput::Opened { node, description }, now);
                }
            }
            PeerMessage::Goodbye(node) => {
                self.tell_planner(PlannerInput::Goodbye { node }, now);
            }
        }
    }

    /// To the leader, if one is known and it is another member. What is lost is said again later.
    pub(crate) fn pass_on(&mut self, message: PeerMessage) {
        if let Some(to) = self.member.leader().filter(|leader| *leader != self.member.id()) {
            self.outputs.push(Output::Peer {
                to,
                message: Box::new(message),
            });
        }
    }

    fn tell_of_session(&mut self, node: NodeId, description: NodeDescription, now: Now) {
        if self.is_established() {
            let description = Box::new(description);
            self.tell_planner(PlannerInput::Opened { node, description }, now);
        } else {
            self.pass_on(PeerMessage::SessionsOpen(vec![(node, description)]));
        }
    }

    /// Lets the planner hear something while this member leads; otherwise it is nobody's business. False
    /// if it was not taken in: whoever said it says it again.
    pub(crate) fn tell_planner(&mut self, input: PlannerInput, now: Now) -> bool {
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
