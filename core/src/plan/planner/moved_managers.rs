//! Postpones evictions after a majority of managers have moved to new addresses.
//!
//! The other nodes then go silent, although their tasks keep running, until an operator points each at the
//! new addresses. Meanwhile they are marked unknown: they keep their tasks and get no new ones.

use super::{sessions::set_state, watched_nodes};
use crate::{
    model::{Node, NodeId, NodeState, Timestamp, reason_texts::MANAGERS_MOVED},
    plan::{draft::Draft, liveness::Liveness},
    store::{Event, Object, StoreView},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Time for an operator to run a command on every node.
const GRACE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct MovedManagers {
    /// When each manager last changed its address under this leader.
    moved: BTreeMap<NodeId, Timestamp>,
    /// Nodes that have sent no heartbeat since the move.
    awaited: BTreeSet<NodeId>,
    until: Timestamp,
}

impl MovedManagers {
    /// Resumes a postponement that an earlier leader began.
    pub(super) fn from_view(view: &StoreView) -> Self {
        let mut waiting = Self::default();
        for node in view.nodes().filter(|node| node.status.awaits_managers) {
            waiting.awaited.insert(node.id.clone());
            waiting.until = waiting.until.max(node.status.at.after(GRACE));
        }
        waiting
    }

    pub(super) fn observe(&mut self, view: &StoreView, event: &Event) {
        let (Object::Node(new), Some(Object::Node(old))) = (&event.object, &event.old) else {
            return;
        };
        if address(old).zip(address(new)).is_none_or(|(old, new)| old == new) {
            return;
        }
        let now = view.now();
        self.moved.retain(|_, at| now < at.after(GRACE));
        self.moved.insert(new.id.clone(), now);
        if self.moved.len() * 2 > view.nodes().filter(|node| node.manager.is_some()).count() {
            self.awaited = watched_nodes(view).collect();
            self.until = now.after(GRACE);
        }
    }

    pub(super) fn heartbeat(&mut self, node: &NodeId) {
        self.awaited.remove(node);
    }

    /// Marks the nodes that have been silent since the move as unknown when their heartbeat is overdue, and
    /// extends their heartbeat deadline. Returns the nodes whose state changed.
    pub(super) fn postpone(
        &mut self,
        draft: &mut Draft<'_>,
        liveness: &mut Liveness,
        period: Duration,
    ) -> Vec<NodeId> {
        if draft.now >= self.until {
            self.awaited.clear();
            return Vec::new();
        }
        let mut overdue = liveness.expiring_by(draft.now);
        overdue.retain(|node| self.awaited.contains(node));
        for node in &overdue {
            liveness.heartbeat(node, draft.now, period);
        }
        overdue.retain(|node| set_state(draft, node, NodeState::Unknown, MANAGERS_MOVED));
        for id in &overdue {
            if let Some(mut node) = draft.view().node(id).map(|node| Node::clone(node)) {
                node.status.awaits_managers = true;
                draft.put_node(node);
            }
        }
        overdue
    }
}

fn address(node: &Node) -> Option<&str> {
    let manager = node.manager.as_ref()?;
    Some(manager.address.as_str()).filter(|address| !address.is_empty())
}
