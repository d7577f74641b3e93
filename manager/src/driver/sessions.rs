//! The way back to each open session.
//!
//! A node that opens a second session (its first connection is dead and nobody has noticed) takes the
//! place of its first; the first one's end then closes nothing. A session that does not read is closed
//! and reconnects.

use super::handle::SessionMessage;
use shoal_core::model::NodeId;
use std::collections::BTreeMap;
use tokio::sync::mpsc;

#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<NodeId, Open>);

#[derive(Debug)]
struct Open {
    number: u64,
    messages: mpsc::Sender<SessionMessage>,
}

impl Sessions {
    pub(super) fn open(&mut self, node: NodeId, number: u64, messages: mpsc::Sender<SessionMessage>) {
        self.0.insert(node, Open { number, messages });
    }

    /// Is it the node's present session?
    pub(super) fn is_present(&self, node: &NodeId, number: u64) -> bool {
        self.0.get(node).is_some_and(|open| open.number == number)
    }

    /// Was it the node's present session?
    pub(super) fn close(&mut self, node: &NodeId, number: u64) -> bool {
        let present = self.is_present(node, number);
        if present {
            self.0.remove(node);
        }
        present
    }

    /// A session whose queue is full is dropped, which ends its stream.
    pub(super) fn send(&mut self, node: &NodeId, message: SessionMessage) {
        if self
            .0
            .get(node)
            .is_some_and(|open| open.messages.try_send(message).is_err())
        {
            tracing::warn!(%node, "a session that does not keep up is closed");
            self.0.remove(node);
        }
    }
}
