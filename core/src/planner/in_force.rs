//! Up to which time all live nodes have the network tables in force.
//!
//! It is found in rounds: a round notes the store's position, and is over when the heartbeat of each live node has said that
//! its tables are of that position or a later one. The allocator gives an address again only when such a round began after
//! it was given back. A new leader knows nothing until its first round is over.

use super::{sessions::is_watched, watched};
use crate::{
    allocator::Dropped,
    dispatcher::Position,
    model::{NodeId, Timestamp},
    store::StoreView,
};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct InForce {
    /// When the last round that is over began.
    known: Timestamp,
    began: Timestamp,
    position: Position,
    awaited: BTreeSet<NodeId>,
}

impl InForce {
    /// Begins a round. One that is under way is given up: its position may be of entries that were lost.
    pub(super) fn begin_round(&mut self, view: &StoreView, now: Timestamp) {
        self.began = now;
        self.position = Position::of(view);
        self.awaited = watched(view).collect();
    }

    /// Nodes of older versions name no position, and are not waited for.
    pub(super) fn heard(&mut self, view: &StoreView, node: &NodeId, at: Option<Position>, now: Timestamp) {
        if at.is_none_or(|at| at >= self.position) {
            self.awaited.remove(node);
        }
        self.advance(view, now);
    }

    /// Which of the addresses that were given back the live nodes have dropped from their tables.
    pub(super) fn dropped(&mut self, view: &StoreView, now: Timestamp) -> Dropped {
        self.advance(view, now);
        let awaited = self.awaited.first().cloned();
        awaited.map_or_else(Dropped::default, |node| {
            Dropped::before(self.known, node).asked_at(self.began)
        })
    }

    fn advance(&mut self, view: &StoreView, now: Timestamp) {
        let is_live = |id: &NodeId| view.node(id).is_some_and(|node| is_watched(node));
        while self.awaited.first().is_some_and(|node| !is_live(node)) {
            self.awaited.pop_first();
        }
        if self.awaited.is_empty() {
            self.known = self.began;
            self.begin_round(view, now);
        }
    }
}
