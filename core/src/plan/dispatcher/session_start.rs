//! The first message of a session: the node's full state, or only the changes it has missed.
//!
//! Its size grows with the cluster, and many nodes need one at once after a manager fails. The manager's main
//! loop therefore only takes a store snapshot, and another thread computes the message from it.

use super::{
    assignment::{Assignments, Position, TaskAssignment, build, tasks_for},
    batch::Batch,
    scope::tables_for,
    sessions::Sessions,
    tables::TablesDiff,
};
use crate::{
    model::NodeId,
    store::{Event, StoreView},
};

/// The snapshot at which a session starts. Later diffs build on its position.
#[derive(Clone, Debug)]
pub struct SessionStart {
    pub(super) view: StoreView,
    pub(super) node: NodeId,
}

impl SessionStart {
    /// Returns all tasks and tables of the node.
    pub fn full(&self) -> Assignments {
        Assignments {
            prev: None,
            position: Position::of(&self.view),
            tasks: self.tasks(),
            removed: Vec::new(),
            tables: TablesDiff::full(tables_for(&self.view, &self.node)),
        }
    }

    /// Returns a diff for a worker at position `held`, or the full state if `held` is not in this snapshot's
    /// history. `events` must be all events after `held`, in order; those newer than the snapshot are
    /// ignored.
    pub fn since(&self, held: Position, events: &[Event]) -> Assignments {
        let position = Position::of(&self.view);
        if held.epoch != position.epoch || held > position {
            return self.full();
        }
        let missed = &events[..events.partition_point(|event| event.index <= position.index)];
        let diff = Sessions::replay(&self.view, &self.node, held, &Batch::from_events(missed));
        let (removed, tables) = diff.map(|diff| (diff.removed, diff.tables)).unwrap_or_default();
        Assignments {
            prev: Some(held),
            position,
            // Send all tasks: a node has few, and they include data from their services, which may have
            // changed too.
            tasks: self.tasks(),
            removed,
            tables,
        }
    }

    fn tasks(&self) -> Vec<TaskAssignment> {
        let view = &self.view;
        tasks_for(view, &self.node)
            .filter_map(|task| build(view, task, view.now()))
            .collect()
    }
}
