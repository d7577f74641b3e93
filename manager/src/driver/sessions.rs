//! The outgoing channel of each open session.
//!
//! A node's second session replaces its first, whose connection may have died unnoticed. Closing the first
//! then has no effect. While a session's channel is full, its assignment diffs are merged, so a slow worker
//! keeps its session.

use super::handle::SessionMessage;
use shoal_core::model::NodeId;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc::{self, error::TrySendError};

/// Maximum number of messages that may be postponed for a session before it reads again. Merged diffs grow with
/// every task that comes and goes, so a worker that never reads must reconnect.
const MAX_POSTPONED: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct SessionSenders {
    open: BTreeMap<NodeId, SessionSender>,
    /// The messages of the sessions whose channel is full.
    postponed: BTreeMap<NodeId, Postponed>,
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
        self.postponed.remove(&node);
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
            self.open.remove(node);
            self.postponed.remove(node);
        }
        current
    }

    /// Sends a message, or postpones it if the session's channel is full.
    pub(super) fn send(&mut self, node: &NodeId, message: SessionMessage) {
        let Some(open) = self.open.get(node) else { return };
        if self.postponed.contains_key(node) {
            self.postpone(node, message);
        } else if let Err(TrySendError::Full(message)) = open.messages.try_send(message) {
            self.postpone(node, message);
        }
    }

    /// Sends the postponed messages for which there is room.
    pub(super) fn flush(&mut self) {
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
            self.postponed.remove(node);
            self.open.remove(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::{
        dispatcher::{Assignments, Position, TablesDiff},
        model::{IdGen, TaskId},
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
            sessions.flush();
        }
        let first = (Some(at(0)), at(1), removed[..1].to_vec());
        assert_eq!(diffs, [first, (Some(at(1)), at(1000), removed[1..].to_vec())]);
        assert!(sessions.is_current(&node, 1));
    }
}
