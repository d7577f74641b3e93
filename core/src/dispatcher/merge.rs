//! Merges consecutive assignment diffs, so that a slow worker receives only the latest state of each object.

use super::{Assignments, TablesDiff};
use std::collections::BTreeSet;

impl Assignments {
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
        let TablesDiff {
            pools,
            data_path_port,
            networks,
            services,
            endpoints,
            nodes,
            places,
        } = next.tables;
        let tables = &mut self.tables;
        if pools.is_some() {
            (tables.pools, tables.data_path_port) = (pools, data_path_port);
        }
        tables.networks.extend(networks);
        tables.services.extend(services);
        tables.endpoints.extend(endpoints);
        tables.nodes.extend(nodes);
        tables.places.extend(places);
    }
}
