//! Derives an update's progress from the service's tasks: which slots are still on an old revision, being
//! replaced, waiting out the update delay, or failed.
//!
//! Within a slot, only the tasks created after its last task of another revision count as new. The cost is
//! linear in the number of the service's tasks.

use crate::{
    model::{
        DesiredState, NodeId, RestartCondition, RevisionKey, Service, Slot, Task, TaskState, Timestamp,
        UpdateConfig, UpdateStatus,
    },
    orchestrator::{
        global,
        slot::{SlotState, current_task, is_desired, state_of},
        tasks::{
            awaits_dependencies, has_unschedulable_node, is_live, is_stopped, is_unplaceable,
            is_unschedulable,
        },
    },
    restart,
    scheduler::Requirements,
    store::StoreView,
    volumes,
};
use std::{collections::BTreeSet, sync::Arc};

#[derive(Debug, Default)]
pub(super) struct UpdateProgress {
    /// Slots to replace, in order. Those without a running task come first, since replacing them loses
    /// nothing.
    pub(super) old: Vec<OldSlot>,
    /// Number of slots whose new task has neither run nor failed yet.
    pub(super) in_progress: usize,
    /// For each replaced slot, when its update delay ends.
    pub(super) delay_ends: Vec<Timestamp>,
    /// Unschedulable nodes that still run an old task. The update cannot finish while there are any.
    pub(super) blocking_nodes: BTreeSet<NodeId>,
    /// Number of slots whose new task has no node for a reason unrelated to the update. They do not count
    /// against the update's parallelism.
    pub(super) skipped: usize,
    /// Number of slots whose new task found no node, other than because one specific node is unavailable.
    unplaced: usize,
    /// Number of updated slots that had no running task when the update began.
    idle_before: usize,
    /// The first failure of each slot.
    failed: Vec<Arc<Task>>,
    slots: usize,
}

/// A slot to be replaced.
#[derive(Debug)]
pub(super) struct OldSlot {
    pub(super) slot: Slot,
    pub(super) live: Option<Arc<Task>>,
    /// Whether the slot's task has finished or was held back by dependencies, so replacing it loses no
    /// capacity.
    pub(super) is_idle: bool,
}

impl UpdateProgress {
    pub(super) fn of(
        view: &StoreView,
        service: &Service,
        (update, config): (&UpdateStatus, &UpdateConfig),
    ) -> Self {
        let mut progress = Self::default();
        let mut tasks = view.tasks_of_service(&service.id).peekable();
        while let Some(first) = tasks.next() {
            let mut slot = vec![first.clone()];
            while let Some(task) = tasks.next_if(|task| task.slot == first.slot) {
                slot.push(task.clone());
            }
            slot.sort_by_key(|task| task.sequence);
            let failed = slot
                .iter()
                .find(|task| counts_as_failure(service, (update, config), task));
            progress.failed.extend(failed.cloned());
            if state_of(view, slot.iter()) != SlotState::Vacant {
                progress.slots += 1;
                progress.add(view, service, (update, config), &slot);
            }
        }
        progress.old.sort_by_key(|old| {
            let serving = old
                .live
                .as_ref()
                .filter(|task| task.status.state == TaskState::Running);
            serving.map(|task| has_unschedulable_node(view, task))
        });
        // Slots whose new task found no node normally count as in progress, which stalls the update. Skip as
        // many of them as had no running task before the update, but only if a new task needs no more room
        // than an old one.
        let mut excused = progress.unplaced.min(progress.idle_before);
        if excused > 0 && !progress.needs_no_more_room(view, service) {
            excused = 0;
        }
        progress.skipped += excused;
        progress.in_progress += progress.unplaced - excused;
        progress
    }

    /// Returns whether a new task fits wherever an old one is stopped.
    fn needs_no_more_room(&self, view: &StoreView, service: &Service) -> bool {
        let requirements = |number| {
            let service = service.id.clone();
            Some(Requirements::of(
                view,
                view.revision(&RevisionKey { service, number })?,
            ))
        };
        let live = self.old.iter().filter_map(|old| old.live.as_ref());
        let old: BTreeSet<_> = live
            .map(|task| task.revision)
            .chain(service.previous_revision)
            .collect();
        requirements(service.revision).is_some_and(|new| {
            old.into_iter()
                .filter_map(requirements)
                .all(|old| new.fits_in(&old))
        })
    }

    /// Returns a failed task if the failure ratio is exceeded and the failure action is not `continue`.
    pub(super) fn too_many_failures(&self, config: &UpdateConfig) -> Option<&Task> {
        let ratio = u64::from(config.max_failure_ratio_permille);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let too_many = count(self.failed.len()) * 1000 > ratio * count(self.slots);
        let acts = config.failure_action != crate::model::FailureAction::Continue;
        self.failed.last().filter(|_| too_many && acts).map(AsRef::as_ref)
    }

    fn add(
        &mut self,
        view: &StoreView,
        service: &Service,
        (update, config): (&UpdateStatus, &UpdateConfig),
        slot: &[Arc<Task>],
    ) {
        let is_new = |task: &Arc<Task>| task.revision == service.revision;
        let current = current_task(service, slot);
        let last = slot.iter().rfind(|task| task.desired != DesiredState::Remove);
        // If the slot's newest task is of the new revision and has exited, do not replace the slot again,
        // even if an old task is still running in it.
        let is_over = last.is_some_and(|task| is_new(task) && restart::ended_by_itself(task));
        if !current.or(last).is_some_and(is_new) && !is_over {
            if let Some(task) = current.or(last) {
                self.add_old(view, service, &task.slot, slot);
            }
            return;
        }
        let new = slot.rsplit(|task| !is_new(task)).next().unwrap_or_default();
        let Some(newest) = new.last() else {
            return;
        };
        let replaced = slot.iter().rfind(|task| !is_new(task));
        let was_serving = replaced.is_some_and(|old| {
            let stopped_since = old.status.state.is_terminal() && old.status.at >= update.since;
            old.status.started.is_some() && (stopped_since || !is_stopped(view, old))
        });
        let settled_at = new.iter().find_map(settled_at);
        if settled_at.is_none() && is_unplaceable(newest) {
            let kept = slot
                .iter()
                .find(|old| !is_new(old) && is_live(old) && has_unschedulable_node(view, old));
            if let Some(node) = kept.and_then(|old| old.node.clone()) {
                self.blocking_nodes.insert(node);
                return;
            }
            if awaits_unschedulable_node(view, newest) {
                self.skipped += 1;
                return;
            }
            self.unplaced += 1;
        } else if let Some(at) = settled_at {
            self.delay_ends.extend(replaced.map(|_| at.after(config.delay)));
        } else if replaced.is_some() || !newest.is_unassigned() {
            self.in_progress += usize::from(new.iter().any(|task| is_live(task)));
        }
        self.idle_before += usize::from(!was_serving);
    }

    fn add_old(&mut self, view: &StoreView, service: &Service, slot_id: &Slot, slot: &[Arc<Task>]) {
        let current = current_task(service, slot);
        let is_excluded =
            matches!(slot_id, Slot::Node(node) if !global::meets_constraints(view, service, node));
        if is_desired(view, service, slot_id) || (is_excluded && current.is_some()) {
            self.old.push(OldSlot {
                slot: slot_id.clone(),
                live: current.cloned(),
                is_idle: current.is_none_or(|task| awaits_dependencies(service, slot, task.revision)),
            });
        } else {
            self.blocking_nodes
                .extend(current.and_then(|task| task.node.clone()));
        }
    }
}

/// Returns whether the task is pinned to nodes that are currently unschedulable.
fn awaits_unschedulable_node(view: &StoreView, task: &Task) -> bool {
    let locations = volumes::locations(view, task);
    has_unschedulable_node(view, task)
        || (!locations.is_empty()
            && locations
                .iter()
                .all(|location| is_unschedulable(view, &location.node)))
}

/// Returns when the task's outcome became known: when it started, or else when it ended.
fn settled_at(task: &Arc<Task>) -> Option<Timestamp> {
    let ended = (restart::ended_by_itself(task) && !restart::was_lost(task)).then_some(task.status.at);
    task.status.started.or(ended)
}

/// Returns whether this update started the task and it exited on its own within the monitor period.
fn counts_as_failure(
    service: &Service,
    (update, config): (&UpdateStatus, &UpdateConfig),
    task: &Task,
) -> bool {
    let status = &task.status;
    let is_monitored = status
        .started
        .is_none_or(|started| started >= update.since && status.at.since(started) <= config.monitor);
    // A successful exit is not a failure, unless the restart condition is `any`.
    let is_expected =
        status.state == TaskState::Complete && service.spec.task.restart.condition != RestartCondition::Any;
    task.revision == service.revision
        && restart::ended_by_itself(task)
        && !restart::was_lost(task)
        && status.at >= update.since
        && is_monitored
        && !is_expected
}
