//! Merges consecutive assignment diffs, so that a slow worker receives only the latest state of each object.

use super::Assignments;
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
        self.tables.merge(next.tables);
    }
}
