//! The outgoing channel of each open session.
//!
//! A node's second session replaces its first, whose connection may have died unnoticed. Closing the first
//! then has no effect. While a session's channel is full, its assignment diffs are merged, so a slow worker
//! keeps its session.
//!
//! Every session is told of every node that joins, leaves or fails. Diffs that change only the list of nodes ("node
//! diffs") share a rate limit, and are merged while they wait.

use super::handle::SessionMessage;
use shoal_core::{model::NodeId, plan::dispatcher::Assignments};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc::{self, error::TrySendError};

/// Maximum number of messages that may be postponed for a session before it reads again. Merged diffs grow with
/// every task that comes and goes, so a worker that never reads must reconnect.
const MAX_POSTPONED: usize = 10_000;

/// Maximum number of diffs per tick that change only the list of nodes: 400 per second.
const NODE_DIFFS_PER_TICK: usize = 20;

#[derive(Debug, Default)]
pub(super) struct SessionSenders {
    open: BTreeMap<NodeId, SessionSender>,
    /// The messages of the sessions whose channel is full.
    postponed: BTreeMap<NodeId, Postponed>,
    /// The node diffs that wait for the rate limit. Each is newer than its session's postponed messages.
    node_diffs: BTreeMap<NodeId, Box<Assignments>>,
    /// The sessions that `tick` serves next. Refilled from `node_diffs` only when empty, so that none starves.
    turns: Vec<NodeId>,
    /// The number of node diffs that were sent in this tick.
    node_diffs_sent: usize,
}

#[derive(Debug)]
struct SessionSender {
    number: u64,
    messages: mpsc::Sender<SessionMessage>,
}

#[derive(Debug, Default)]
struct Postponed {
    messages: VecDeque<SessionMessage>,
    /// The number of messages before merging.
    count: usize,
}

impl SessionSenders {
    pub(super) fn open(&mut self, node: NodeId, number: u64, messages: mpsc::Sender<SessionMessage>) {
        self.forget(&node);
        self.open.insert(node, SessionSender { number, messages });
    }

    /// Returns whether this is the node's current session.
    pub(super) fn is_current(&self, node: &NodeId, number: u64) -> bool {
        self.open.get(node).is_some_and(|open| open.number == number)
    }

    /// Closes the session and returns true if it is the node's current one.
    pub(super) fn close(&mut self, node: &NodeId, number: u64) -> bool {
        let current = self.is_current(node, number);
        if current {
            self.forget(node);
        }
        current
    }

    fn forget(&mut self, node: &NodeId) {
        self.open.remove(node);
        self.postponed.remove(node);
        self.node_diffs.remove(node);
    }

    /// Sends a message after all earlier ones.
    pub(super) fn send(&mut self, node: &NodeId, message: SessionMessage) {
        match message {
            SessionMessage::Assignments(diff) if diff.changes_only_nodes() => self.send_node_diff(node, diff),
            message => {
                self.release_node_diff(node);
                self.deliver(node, message);
            }
        }
    }

    fn send_node_diff(&mut self, node: &NodeId, diff: Box<Assignments>) {
        if let Some(waiting) = self.node_diffs.get_mut(node) {
            waiting.merge(*diff);
        } else if self.node_diffs_sent < NODE_DIFFS_PER_TICK {
            self.node_diffs_sent += 1;
            self.deliver(node, SessionMessage::Assignments(diff));
        } else {
            self.node_diffs.insert(node.clone(), diff);
        }
    }

    fn release_node_diff(&mut self, node: &NodeId) {
        if let Some(diff) = self.node_diffs.remove(node) {
            self.node_diffs_sent += 1;
            self.deliver(node, SessionMessage::Assignments(diff));
        }
    }

    /// Passes a message to the session's channel, or postpones it if that is full.
    fn deliver(&mut self, node: &NodeId, message: SessionMessage) {
        let Some(open) = self.open.get(node) else { return };
        if self.postponed.contains_key(node) {
            self.postpone(node, message);
        } else if let Err(TrySendError::Full(message)) = open.messages.try_send(message) {
            self.postpone(node, message);
        }
    }

    /// Sends the postponed messages for which there is room, and the node diffs whose turn has come.
    pub(super) fn tick(&mut self) {
        self.postponed.retain(|node, postponed| {
            while let Some(permit) = self
                .open
                .get(node)
                .and_then(|open| open.messages.try_reserve().ok())
                && let Some(message) = postponed.messages.pop_front()
            {
                permit.send(message);
            }
            !postponed.messages.is_empty()
        });
        self.node_diffs_sent = 0;
        while self.node_diffs_sent < NODE_DIFFS_PER_TICK && !self.node_diffs.is_empty() {
            match self.turns.pop() {
                Some(node) => self.release_node_diff(&node),
                None => self.turns.extend(self.node_diffs.keys().cloned()),
            }
        }
    }

    fn postpone(&mut self, node: &NodeId, message: SessionMessage) {
        let postponed = self.postponed.entry(node.clone()).or_default();
        match (postponed.messages.back_mut(), message) {
            (Some(SessionMessage::Assignments(last)), SessionMessage::Assignments(next)) => last.merge(*next),
            (_, message) => postponed.messages.push_back(message),
        }
        postponed.count += 1;
        if postponed.count > MAX_POSTPONED {
            tracing::warn!(%node, "closing slow session");
            self.forget(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::{
        model::{IdGen, TaskId},
        plan::dispatcher::{Assignments, Position, TablesDiff},
    };

    #[test]
    fn slow_session_receives_its_diffs_merged_and_in_order() {
        let mut ids = IdGen::from_number(1);
        let node = NodeId::mint(&mut ids);
        let removed: Vec<_> = (0..1000).map(|_| TaskId::mint(&mut ids)).collect();
        let at = |index| Position { epoch: 0, index };
        let (messages, mut received) = mpsc::channel(1);
        let mut sessions = SessionSenders::default();
        sessions.open(node.clone(), 1, messages);
        for (index, task) in (0..).zip(&removed) {
            let diff = Assignments {
                prev: Some(at(index)),
                position: at(index + 1),
                tasks: Vec::new(),
                removed: vec![task.clone()],
                tables: TablesDiff::default(),
            };
            sessions.send(&node, SessionMessage::Assignments(Box::new(diff)));
        }
        let mut diffs = Vec::new();
        while let Ok(SessionMessage::Assignments(diff)) = received.try_recv() {
            diffs.push((diff.prev, diff.position, diff.removed));
            sessions.tick();
        }
        let first = (Some(at(0)), at(1), removed[..1].to_vec());
        assert_eq!(diffs, [first, (Some(at(1)), at(1000), removed[1..].to_vec())]);
        assert!(sessions.is_current(&node, 1));
    }

    #[test]
    fn node_diffs_are_rate_limited_but_never_overtaken() {
        let mut ids = IdGen::from_number(1);
        let nodes: Vec<_> = (0..500).map(|_| NodeId::mint(&mut ids)).collect();
        let (messages, mut received) = mpsc::channel(10_000);
        let mut sessions = SessionSenders::default();
        for node in &nodes {
            sessions.open(node.clone(), 1, messages.clone());
        }
        for changed in &nodes[..3] {
            let mut diff = Assignments {
                prev: Some(Position::default()),
                position: Position::default(),
                tasks: Vec::new(),
                removed: Vec::new(),
                tables: TablesDiff::default(),
            };
            diff.tables.nodes.insert(changed.clone(), None);
            for node in &nodes {
                sessions.send(node, SessionMessage::Assignments(Box::new(diff.clone())));
            }
        }
        // Returns the number of nodes in each message.
        let mut take = || {
            let messages = std::iter::from_fn(|| received.try_recv().ok());
            let count = |message| match message {
                SessionMessage::Assignments(diff) => diff.tables.nodes.len(),
                SessionMessage::Opening(_) | SessionMessage::ReportsTaken { .. } => 0,
            };
            messages.map(count).collect::<Vec<_>>()
        };
        assert_eq!(take(), [1; NODE_DIFFS_PER_TICK]);
        sessions.send(&nodes[499], SessionMessage::ReportsTaken { sequence: 1 });
        assert_eq!(take(), [3, 0]);
        let mut entries = NODE_DIFFS_PER_TICK + 3;
        for _ in 0..nodes.len() / NODE_DIFFS_PER_TICK {
            sessions.tick();
            let counts = take();
            assert!(counts.len() <= NODE_DIFFS_PER_TICK);
            entries += counts.iter().sum::<usize>();
        }
        assert_eq!(entries, 3 * nodes.len());
    }
}
