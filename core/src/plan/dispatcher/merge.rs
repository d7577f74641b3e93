//! Merges consecutive assignment diffs, so that a slow worker receives only the latest state of each object.

use super::{Assignments, TablesDiff};
use std::collections::BTreeSet;

impl Assignments {
    /// Returns whether this diff changes nothing but the list of nodes.
    pub fn changes_only_nodes(&self) -> bool {
        let TablesDiff {
            pools,
            data_path_port: _,
            networks,
            services,
            endpoints,
            nodes: _,
            places,
        } = &self.tables;
        let counts = [networks.len(), services.len(), endpoints.len(), places.len()];
        self.tasks.is_empty() && self.removed.is_empty() && pools.is_none() && counts == [0; 4]
    }

    /// Extends this diff by the one that follows it.
    pub fn merge(&mut self, next: Self) {
        self.position = next.position;
        let changed = next.tasks.iter().map(|assignment| &assignment.task.id);
        let superseded: BTreeSet<_> = changed.chain(&next.removed).collect();
        self.tasks
            .retain(|assignment| !superseded.contains(&assignment.task.id));
        self.removed.retain(|id| !superseded.contains(id));
        self.tasks.extend(next.tasks);
        self.removed.extend(next.removed);
        self.tables.merge(next.tables);
    }
}
