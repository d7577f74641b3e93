//! Remembers the tasks that a scale-down has deleted, because their nodes still have their logs.
//!
//! The list is not replicated. Every manager derives it from the entries that it applies.

use shoal_core::{
    model::{DesiredState, ServiceId, Task, WallTime},
    store::{Event, EventKind, Object, StoreView},
};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// A node keeps no more logs of removed tasks, and none for longer.
const MAX_TASKS: usize = 1000;
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The tasks with the times of their removal, oldest first.
#[derive(Debug, Default)]
pub(super) struct RemovedTasks(VecDeque<(WallTime, Arc<Task>)>);

impl RemovedTasks {
    /// `view` is the state after the events.
    pub(super) fn record(&mut self, events: &[Event], view: &StoreView) {
        for event in events.iter().filter(|it| it.kind == EventKind::Removed) {
            if let Object::Task(task) = &event.object
                && task.desired == DesiredState::Remove
                && task.node.is_some()
                && view.service(&task.service).is_some()
            {
                self.0.push_back((event.wall, Arc::clone(task)));
                self.0.drain(..self.0.len().saturating_sub(MAX_TASKS));
            }
        }
    }

    pub(super) fn of_service(&self, service: &ServiceId, now: WallTime) -> Vec<Arc<Task>> {
        let kept = self
            .0
            .iter()
            .filter(|(removed, task)| task.service == *service && now.since(*removed) < RETENTION);
        kept.map(|(_, task)| Arc::clone(task)).collect()
    }
}
