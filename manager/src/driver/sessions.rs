//! The outgoing channel of each open session.
//!
//! A node's second session replaces its first, whose connection may have died unnoticed. Closing the first
//! then has no effect. A session that stops reading is closed, and the node reconnects.

use super::handle::SessionMessage;
use shoal_core::model::NodeId;
use std::collections::BTreeMap;
use tokio::sync::mpsc;

#[derive(Debug, Default)]
pub(super) struct SessionSenders(BTreeMap<NodeId, SessionSender>);

#[derive(Debug)]
struct SessionSender {
    number: u64,
    messages: mpsc::Sender<SessionMessage>,
}

impl SessionSenders {
    pub(super) fn open(&mut self, node: NodeId, number: u64, messages: mpsc::Sender<SessionMessage>) {
        self.0.insert(node, SessionSender { number, messages });
    }

    /// Returns whether this is the node's current session.
    pub(super) fn is_current(&self, node: &NodeId, number: u64) -> bool {
        self.0.get(node).is_some_and(|open| open.number == number)
    }

    /// Closes the session and returns true if it is the node's current one.
    pub(super) fn close(&mut self, node: &NodeId, number: u64) -> bool {
        let current = self.is_current(node, number);
        if current {
            self.0.remove(node);
        }
        current
    }

    /// Sends a message. A session whose queue is full is dropped, which ends its stream.
    pub(super) fn send(&mut self, node: &NodeId, message: SessionMessage) {
        if self
            .0
            .get(node)
            .is_some_and(|open| open.messages.try_send(message).is_err())
        {
            tracing::warn!(%node, "closing slow session");
            self.0.remove(node);
        }
    }
}
