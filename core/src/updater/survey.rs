//! How far an update is, read from the tasks of its service: which slots are old, under way, resting or failed.
//!
//! A slot is judged by the tasks of the service's revision that follow its last task of another one. Pure; costs the
//! tasks of the service.

use crate::{
    model::{
        DesiredState, NodeId, RestartCondition, RevisionKey, Service, Slot, Task, TaskState, Timestamp,
        UpdateConfig, UpdateStatus,
    },
    orchestrator::{
        global,
        slot::{Standing, has_place, holder, standing_of},
        tasks::{
            awaits_others, has_closed_node, is_closed, is_live, is_stopped, is_unassigned, is_unplaceable,
        },
    },
    restart,
    scheduler::Demand,
    store::StoreView,
    volumes,
};
use std::{collections::BTreeSet, sync::Arc};

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// In the order in which they are to be replaced: slots that do not run lose nothing and go first.
    pub(super) old: Vec<OldSlot>,
    /// Slots whose new task has neither run nor failed yet.
    pub(super) under_way: usize,
    /// When the delay ends of each slot that was replaced.
    pub(super) resting: Vec<Timestamp>,
    /// Nodes that take no new task and keep an old one. The update does not end without them.
    pub(super) kept: BTreeSet<NodeId>,
    /// Slots whose new task has no node through no fault of the update. They do not hold up the others.
    pub(super) skipped: usize,
    /// Slots whose new task found no node, for another reason than one particular node being absent.
    unplaced: usize,
    /// Slots with a new task that had no running task when the update began.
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
    /// Its task has ended, or dependencies held it back: no service is lost with it.
    pub(super) is_idle: bool,
}

impl Survey {
    pub(super) fn of(
        view: &StoreView,
        service: &Service,
        (update, config): (&UpdateStatus, &UpdateConfig),
    ) -> Self {
        let mut survey = Self::default();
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
            survey.failed.extend(failed.cloned());
            if standing_of(view, slot.iter()) != Standing::Vacant {
                survey.slots += 1;
                survey.add(view, service, (update, config), &slot);
            }
        }
        survey.old.sort_by_key(|old| {
            let serving = old
                .live
                .as_ref()
                .filter(|task| task.status.state == TaskState::Running);
            serving.map(|task| has_closed_node(view, task))
        });
        // As many slots may lack a node as before the update, provided that each stopped task makes room for a new one.
        let mut excused = survey.unplaced.min(survey.idle_before);
        if excused > 0 && !survey.needs_no_more_room(view, service) {
            excused = 0;
        }
        survey.skipped += excused;
        survey.under_way += survey.unplaced - excused;
        survey
    }

    /// Returns whether a new task fits wherever an old one is stopped.
    fn needs_no_more_room(&self, view: &StoreView, service: &Service) -> bool {
        let demand = |number| {
            let service = service.id.clone();
            Some(Demand::of(view, view.revision(&RevisionKey { service, number })?))
        };
        let live = self.old.iter().filter_map(|old| old.live.as_ref());
        let old: BTreeSet<_> = live
            .map(|task| task.revision)
            .chain(service.previous_revision)
            .collect();
        demand(service.revision)
            .is_some_and(|new| old.into_iter().filter_map(demand).all(|old| new.fits_in(&old)))
    }

    /// The task whose failure was one too many, if the user wants something done about that.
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
        let holder = holder(service, slot);
        let last = slot.iter().rfind(|task| task.desired != DesiredState::Remove);
        // An old task may run on beside a new one that failed for good.
        let is_over = last.is_some_and(|task| is_new(task) && restart::ended_by_itself(task));
        if !holder.or(last).is_some_and(is_new) && !is_over {
            if let Some(task) = holder.or(last) {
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
        let settled = new.iter().find_map(settled);
        if settled.is_none() && is_unplaceable(newest) {
            let kept = slot
                .iter()
                .find(|old| !is_new(old) && is_live(old) && has_closed_node(view, old));
            if let Some(node) = kept.and_then(|old| old.node.clone()) {
                self.kept.insert(node);
                return;
            }
            if awaits_closed_node(view, newest) {
                self.skipped += 1;
                return;
            }
            self.unplaced += 1;
        } else if let Some(at) = settled {
            self.resting.extend(replaced.map(|_| at.after(config.delay)));
        } else if replaced.is_some() || !is_unassigned(newest) {
            self.under_way += usize::from(new.iter().any(|task| is_live(task)));
        }
        self.idle_before += usize::from(!was_serving);
    }

    fn add_old(&mut self, view: &StoreView, service: &Service, place: &Slot, slot: &[Arc<Task>]) {
        let holder = holder(service, slot);
        let is_excluded = matches!(place, Slot::Node(node) if !global::fits(view, service, node));
        if has_place(view, service, place) || (is_excluded && holder.is_some()) {
            self.old.push(OldSlot {
                slot: place.clone(),
                live: holder.cloned(),
                is_idle: holder.is_none_or(|task| awaits_others(service, slot, task.revision)),
            });
        } else {
            self.kept.extend(holder.and_then(|task| task.node.clone()));
        }
    }
}

/// Returns whether the task is bound to nodes that take no tasks now.
fn awaits_closed_node(view: &StoreView, task: &Task) -> bool {
    let homes = volumes::homes(view, task);
    has_closed_node(view, task) || (!homes.is_empty() && homes.iter().all(|home| is_closed(view, &home.node)))
}

/// When it was known how the new task does: it ran, or it ended.
fn settled(task: &Arc<Task>) -> Option<Timestamp> {
    let ended = (restart::ended_by_itself(task) && !restart::was_lost(task)).then_some(task.status.at);
    task.status.started.or(ended)
}

/// A task that this update started and that ended by itself before its monitor period was over.
fn counts_as_failure(
    service: &Service,
    (update, config): (&UpdateStatus, &UpdateConfig),
    task: &Task,
) -> bool {
    let status = &task.status;
    let is_watched = status
        .started
        .is_none_or(|started| started >= update.since && status.at.since(started) <= config.monitor);
    // A program that is not to be restarted after it has succeeded is meant to end.
    let is_meant =
        status.state == TaskState::Complete && service.spec.task.restart.condition != RestartCondition::Any;
    task.revision == service.revision
        && restart::ended_by_itself(task)
        && !restart::was_lost(task)
        && status.at >= update.since
        && is_watched
        && !is_meant
}
