//! Tracks the time up to which all live nodes have applied their network tables, which determines when a
//! released address can be reused.
//!
//! It works in rounds. A round records the store's current position (epoch and Raft index), and ends when
//! every live node has reported in a heartbeat that it has applied that position. The allocator reuses an
//! address only once a round that began after its release has ended. A new leader has no confirmations until
//! its first round ends.

use super::{sessions::is_watched, watched_nodes};
use crate::{
    model::{NodeId, Timestamp},
    plan::{allocator::TableProgress, dispatcher::Position},
    store::StoreView,
};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct AppliedTables {
    /// Start time of the last completed round.
    confirmed: Timestamp,
    round_started: Timestamp,
    position: Position,
    awaited: BTreeSet<NodeId>,
}

impl AppliedTables {
    /// Begins a round. A round in progress is abandoned, because its position may refer to lost entries.
    pub(super) fn begin_round(&mut self, view: &StoreView, now: Timestamp) {
        self.round_started = now;
        self.position = Position::of(view);
        self.awaited = watched_nodes(view).collect();
    }

    /// Records the store position up to which a node has applied its network tables. A node that
    /// reports none is not waited for.
    pub(super) fn heartbeat(
        &mut self,
        view: &StoreView,
        node: &NodeId,
        at: Option<Position>,
        now: Timestamp,
    ) {
        if at.is_none_or(|at| at >= self.position) {
            self.awaited.remove(node);
        }
        self.advance(view, now);
    }

    /// Returns how far the live nodes have applied their tables.
    pub(super) fn progress(&mut self, view: &StoreView, now: Timestamp) -> TableProgress {
        self.advance(view, now);
        let awaited = self.awaited.first().cloned();
        awaited.map_or_else(TableProgress::default, |node| {
            TableProgress::confirmed_before(self.confirmed, node).requested_at(self.round_started)
        })
    }

    fn advance(&mut self, view: &StoreView, now: Timestamp) {
        let is_live = |id: &NodeId| view.node(id).is_some_and(|node| is_watched(node));
        while self.awaited.first().is_some_and(|node| !is_live(node)) {
            self.awaited.pop_first();
        }
        if self.awaited.is_empty() {
            self.confirmed = self.round_started;
            self.begin_round(view, now);
        }
    }
}
