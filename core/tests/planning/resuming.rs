//! Checks that a reconnecting worker that gets a diff ends up in the same state as one that gets everything.
//!
//! `World` runs this check during every scenario and random history, simulating disconnections of varying
//! length.

use shoal_core::{
    model::{NodeId, TaskId},
    plan::dispatcher::{Assignments, Position, Sessions, tables_for},
    store::{Event, StoreView},
};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Absence {
    since: Option<StoreView>,
    missed: Vec<Event>,
}

impl Absence {
    /// Records `events`, which led to `view`, and runs the check when the simulated disconnection ends.
    pub(crate) fn record(&mut self, view: &StoreView, events: &[Event]) {
        if let Some(since) = &self.since {
            self.missed.extend_from_slice(events);
            if view.index() <= since.index() + since.index() % 37 {
                return;
            }
            for node in view.nodes().take(5) {
                check(since, view, &node.id, &self.missed);
            }
        }
        self.since = Some(view.clone());
        self.missed.clear();
    }
}

fn check(since: &StoreView, view: &StoreView, node: &NodeId, missed: &[Event]) {
    let opening = Sessions::new().open(view, node);
    let diff = opening.since(Position::of(since), missed);
    if since.epoch() != view.epoch() {
        return assert_eq!(diff, opening.full());
    }
    assert_eq!(diff.prev, Some(Position::of(since)));
    let mut tables = tables_for(since, node);
    tables.apply(&diff.tables);
    assert_eq!(tables, tables_for(view, node));
    let mut tasks = ids(&Sessions::new().open(since, node).full());
    tasks.extend(ids(&diff));
    tasks.retain(|id| !diff.removed.contains(id));
    assert_eq!(tasks, ids(&opening.full()));
}

fn ids(assignments: &Assignments) -> BTreeSet<TaskId> {
    assignments
        .tasks
        .iter()
        .map(|task| task.task.id.clone())
        .collect()
}
