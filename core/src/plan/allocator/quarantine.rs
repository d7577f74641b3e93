//! Decides when a released address may be reused. Its quarantine lasts at least ten seconds, and until every
//! live node has dropped the address from its network tables.
//!
//! The leader's planner tracks how far each node has applied its tables (`planner/applied_tables.rs`).

use crate::{
    model::{NodeId, QuarantinedRange, Timestamp},
    store::StoreView,
};
use std::time::Duration;

/// Minimum quarantine of a released address, long enough for a client's request to time out.
pub const QUARANTINE_PERIOD: Duration = Duration::from_secs(10);

/// Maximum time by which a node that is late applying its network tables can extend a quarantine. Without a
/// limit, one node with a full disk would eventually keep all others from starting tasks.
const MAX_QUARANTINE_EXTENSION: Duration = Duration::from_secs(600);

/// Interval between checks of an extended quarantine.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How far the live nodes have applied their network tables. The default value means that no node is lagging.
#[derive(Clone, Debug, Default)]
pub struct TableProgress {
    awaited: Option<(Timestamp, NodeId)>,
    /// When the leader began waiting for the nodes' current confirmations, if known.
    requested_at: Option<Timestamp>,
}

impl TableProgress {
    /// Creates the state in which all nodes have dropped the addresses released before `time`, and the node
    /// `awaited` has yet to confirm later releases.
    pub(crate) fn confirmed_before(time: Timestamp, awaited: NodeId) -> Self {
        Self {
            awaited: Some((time, awaited)),
            requested_at: None,
        }
    }

    pub(crate) fn requested_at(self, time: Timestamp) -> Self {
        Self {
            requested_at: Some(time),
            ..self
        }
    }

    /// Like `awaited`, but returns `None` if the leader has only just begun waiting for the node, as it has
    /// right after an election.
    pub(super) fn overdue(&self, range: &QuarantinedRange, now: Timestamp) -> Option<&NodeId> {
        let node = self.awaited(range, now)?;
        (self.requested_at < Some(now)).then_some(node)
    }

    /// Returns the node that extends this quarantine past the minimum period, if any.
    pub(super) fn awaited(&self, range: &QuarantinedRange, now: Timestamp) -> Option<&NodeId> {
        let (before, node) = self.awaited.as_ref()?;
        let may_wait = (range.until..range.until.after(MAX_QUARANTINE_EXTENSION)).contains(&now);
        (may_wait && range.until >= before.after(QUARANTINE_PERIOD)).then_some(node)
    }

    /// Returns when the quarantine ends or should be checked again, or `None` if it is over.
    pub(super) fn next_check(&self, range: &QuarantinedRange, now: Timestamp) -> Option<Timestamp> {
        if range.until > now {
            return Some(range.until);
        }
        self.awaited(range, now).map(|_| now.after(RECHECK_INTERVAL))
    }

    pub(super) fn is_quarantined(&self, range: &QuarantinedRange, now: Timestamp) -> bool {
        self.next_check(range, now).is_some()
    }
}

/// Returns a message that names a lagging node.
pub(crate) fn lagging_node_message(view: &StoreView, node: &NodeId) -> String {
    let described = view.node(node).and_then(|node| node.description.as_ref());
    let name = described.map_or(node.as_str(), |described| described.hostname.as_str());
    format!("node {name:?} is late with its network tables")
}

/// Returns the hint for a rejection caused by a lagging node.
pub(crate) fn lagging_node_hint(view: &StoreView, node: &NodeId) -> String {
    format!(
        "{}: try again, and if this persists, see `shoal node inspect --pretty {node}`",
        lagging_node_message(view, node)
    )
}
