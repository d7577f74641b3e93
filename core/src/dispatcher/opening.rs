//! The first message of a session: everything the node must know, or only what it has missed.
//!
//! Its size grows with the cluster, and after the loss of a manager many nodes need one at once. So the manager's loop
//! only hands out a view of the store, and the message is computed from that view on another thread.

use super::{
    assignment::{Assignments, Position, TaskAssignment, build, tasks_for},
    batch::Batch,
    reach::{data_path_port, pools, tables_for},
    sessions::Sessions,
    tables::TablesDiff,
};
use crate::{
    model::{ClusterSpec, NodeId},
    store::{Event, StoreView},
};

/// The state at which a session begins. Its later diffs follow on this position.
#[derive(Clone, Debug)]
pub struct Opening {
    pub(super) view: StoreView,
    pub(super) node: NodeId,
}

impl Opening {
    /// All tasks and tables of the node.
    pub fn full(&self) -> Assignments {
        Assignments {
            prev: None,
            position: Position::of(&self.view),
            tasks: self.tasks(),
            removed: Vec::new(),
            tables: TablesDiff::full(tables_for(&self.view, &self.node)),
        }
    }

    /// A diff for a worker that has the assignments of `held`, or everything if `held` is not in this state's past.
    /// `events` are all events after `held`, in order; those later than this state are ignored.
    pub fn since(&self, held: Position, events: &[Event]) -> Assignments {
        let position = Position::of(&self.view);
        if held.epoch != position.epoch || held > position {
            return self.full();
        }
        let missed = &events[..events.partition_point(|event| event.index <= position.index)];
        let diff = Sessions::replay(&self.view, &self.node, held, &Batch::of(missed));
        let (removed, mut tables) = diff.map(|diff| (diff.removed, diff.tables)).unwrap_or_default();
        // A worker that was just upgraded has the position, but its earlier version dropped the port.
        let port = data_path_port(&self.view);
        if port.is_some_and(|port| port != ClusterSpec::default().data_path_port) {
            tables.pools = Some(pools(&self.view));
            tables.data_path_port = port;
        }
        Assignments {
            prev: Some(held),
            position,
            // A node has few, and parts of them come from their services, which may have changed as well.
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
