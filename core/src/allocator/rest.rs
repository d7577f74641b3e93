//! How long a number rests that was given back: ten seconds, and until every live node has dropped it from its tables.
//!
//! The leader's planner finds out what the nodes have dropped (`planner/in_force.rs`).

use crate::{
    model::{NodeId, Rest, Timestamp},
    store::StoreView,
};
use std::time::Duration;

/// How long a number rests at least: long enough for a client to have given up a request.
pub const REST: Duration = Duration::from_secs(10);

/// How much longer it waits for a live node. Without a limit, one node with a full disk would in the end keep all others from
/// starting tasks.
const LONGEST_WAIT: Duration = Duration::from_secs(600);

/// Between looks whether the nodes have dropped a number that has rested.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// What the live nodes have dropped from their tables. The default says that no node is late.
#[derive(Clone, Debug, Default)]
pub struct Dropped {
    awaited: Option<(Timestamp, NodeId)>,
    /// When the nodes were asked, if that is known.
    asked_at: Option<Timestamp>,
}

impl Dropped {
    /// Numbers given back before `time` are dropped everywhere; for later ones, `awaited` has not confirmed it yet.
    pub(crate) fn before(time: Timestamp, awaited: NodeId) -> Self {
        Self {
            awaited: Some((time, awaited)),
            asked_at: None,
        }
    }

    pub(crate) fn asked_at(self, time: Timestamp) -> Self {
        Self {
            asked_at: Some(time),
            ..self
        }
    }

    /// Returns the awaited node if it has had time to answer. A leader that has just taken over blames none.
    pub(super) fn overdue(&self, rest: &Rest, now: Timestamp) -> Option<&NodeId> {
        self.awaited(rest, now).filter(|_| self.asked_at < Some(now))
    }

    /// The node that a rest waits for, if its ten seconds are over.
    pub(super) fn awaited(&self, rest: &Rest, now: Timestamp) -> Option<&NodeId> {
        let (before, node) = self.awaited.as_ref()?;
        let may_wait = (rest.until..rest.until.after(LONGEST_WAIT)).contains(&now);
        (may_wait && rest.until >= before.after(REST)).then_some(node)
    }

    /// When a rest that is not over ends, or when to look again.
    pub(super) fn end_of(&self, rest: &Rest, now: Timestamp) -> Option<Timestamp> {
        if rest.until > now {
            return Some(rest.until);
        }
        self.awaited(rest, now).map(|_| now.after(LOOK_AGAIN))
    }

    pub(super) fn rests(&self, rest: &Rest, now: Timestamp) -> bool {
        self.end_of(rest, now).is_some()
    }
}

/// Says that a node is waited for.
pub(crate) fn late(view: &StoreView, node: &NodeId) -> String {
    let described = view.node(node).and_then(|node| node.description.as_ref());
    let name = described.map_or(node.as_str(), |described| described.hostname.as_str());
    format!("node {name:?} is late with its network tables")
}

/// The hint of a refusal for which a late node is the reason.
pub(crate) fn hint_of_late(view: &StoreView, node: &NodeId) -> String {
    format!(
        "{}: try again, and if this stays, see `shoal node inspect --pretty {node}`",
        late(view, node)
    )
}
