//! An update's progress: which slots are still on an old revision, being replaced, waiting out the update delay,
//! or failed.
//!
//! The totals are adjusted slot by slot, so one report costs the same in a service of any size.

use super::stage::{SlotProgress, Stage, Urgency, is_pinned_to_unschedulable_nodes};
use crate::{
    model::{FailureAction, NodeId, RevisionKey, Service, Slot, Task, TaskId, Timestamp, UpdateConfig},
    plan::{
        orchestrator::{census::set_member, slot::is_updating},
        scheduler::Requirements,
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UpdateProgress {
    /// The last recorded state of each slot. All other fields are derived from it.
    slots: BTreeMap<Slot, SlotProgress>,
    old: BTreeSet<(Urgency, Slot)>,
    old_and_idle: BTreeSet<(Urgency, Slot)>,
    /// Number of old slots by the revision of their live task.
    old_revisions: BTreeMap<u64, usize>,
    /// Number of blocked slots by node.
    blocking_nodes: BTreeMap<NodeId, usize>,
    delay_ends: BTreeSet<(Timestamp, Slot)>,
    /// The fields of each `Stage::MaybePinned`.
    maybe_pinned: BTreeSet<(TaskId, bool)>,
    skipped: usize,
    unplaced: usize,
    failed: BTreeSet<(Slot, TaskId)>,
    occupied: usize,
    in_progress: usize,
    idle_before: usize,
    /// The new tasks that do not listen on the ports of their routes yet, by their deadlines.
    opening: BTreeSet<(Timestamp, TaskId)>,
}

impl UpdateProgress {
    /// Records the current state of one slot. `tasks` are its tasks, oldest first.
    pub(crate) fn record(&mut self, view: &StoreView, service: &Service, slot: &Slot, tasks: &[Arc<Task>]) {
        if let Some(before) = self.slots.remove(slot) {
            self.account(slot, &before, false);
        }
        if let Some(update) = &service.update
            && is_updating(service)
            && !tasks.is_empty()
        {
            let now = SlotProgress::of(view, service, (update, super::config(service, update)), tasks);
            self.account(slot, &now, true);
            self.slots.insert(slot.clone(), now);
        }
    }

    /// Returns the slots to replace, in order.
    pub(super) fn old(&self) -> impl Iterator<Item = &Slot> {
        self.old.iter().map(|(_, slot)| slot)
    }

    /// Returns the old slots whose replacement loses no capacity.
    pub(super) fn old_and_idle(&self) -> impl Iterator<Item = &Slot> {
        self.old_and_idle.iter().map(|(_, slot)| slot)
    }

    /// Returns the unschedulable nodes that still run an old task. The update cannot finish while there are any.
    pub(super) fn blocking_nodes(&self) -> impl ExactSizeIterator<Item = &NodeId> {
        self.blocking_nodes.keys()
    }

    /// Returns when the next new task that does not listen counts as failed.
    pub(super) fn next_listening_deadline(&self, now: Timestamp) -> Option<Timestamp> {
        self.opening.iter().map(|(at, _)| *at).find(|at| *at > now)
    }

    /// Returns the new tasks that have not listened by their deadlines.
    fn overdue(&self, now: Timestamp) -> impl Iterator<Item = &TaskId> {
        let overdue = self.opening.iter().take_while(move |(at, _)| *at <= now);
        overdue.map(|(_, task)| task)
    }

    pub(super) fn has_replaced_any(&self) -> bool {
        !self.delay_ends.is_empty()
    }

    /// Returns the ends of the update delays that are still running, earliest first.
    pub(super) fn delay_ends_after(&self, now: Timestamp) -> impl Iterator<Item = Timestamp> {
        let first = (now.after(Duration::from_nanos(1)), Slot::Replica(0));
        self.delay_ends.range(first..).map(|(at, _)| *at)
    }

    /// Returns the number of slots that count against the parallelism, and the number whose new task has no node
    /// for a reason unrelated to the update.
    ///
    /// Slots whose new task found no node normally count as in progress, which stalls the update. As many of them
    /// are skipped as had no running task before the update, but only if a new task needs no more room than an old
    /// one.
    pub(super) fn in_progress_and_skipped(
        &self,
        view: &StoreView,
        service: &Service,
        now: Timestamp,
    ) -> (usize, usize) {
        let mut skipped = self.skipped;
        let mut unplaced = self.unplaced;
        let mut idle_before = self.idle_before;
        for (task, was_idle) in &self.maybe_pinned {
            if view
                .task(task)
                .is_some_and(|task| is_pinned_to_unschedulable_nodes(view, task))
            {
                skipped += 1;
            } else {
                unplaced += 1;
                idle_before += usize::from(*was_idle);
            }
        }
        let mut excused = unplaced.min(idle_before);
        if excused > 0 && !self.needs_no_more_room(view, service) {
            excused = 0;
        }
        let opening = self.opening.len() - self.overdue(now).count();
        (self.in_progress + opening + unplaced - excused, skipped + excused)
    }

    /// Returns a failed task if the failure ratio is exceeded and the failure action is not `continue`.
    pub(super) fn too_many_failures(&self, config: &UpdateConfig, now: Timestamp) -> Option<&TaskId> {
        let ratio = u64::from(config.max_failure_ratio_permille);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let too_many =
            count(self.failed.len() + self.overdue(now).count()) * 1000 > ratio * count(self.occupied);
        let acts = config.failure_action != FailureAction::Continue;
        let task = self
            .failed
            .last()
            .map(|(_, task)| task)
            .or_else(|| self.overdue(now).next())?;
        (too_many && acts).then_some(task)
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
        let old = self
            .old_revisions
            .keys()
            .copied()
            .chain(service.previous_revision);
        requirements(service.revision)
            .is_some_and(|new| old.filter_map(requirements).all(|old| new.fits_in(&old)))
    }

    /// Adds a slot to the totals, or subtracts it.
    fn account(&mut self, slot: &Slot, progress: &SlotProgress, is_added: bool) {
        if progress.stage != Stage::Vacant {
            adjust(&mut self.occupied, is_added);
        }
        if progress.was_idle {
            adjust(&mut self.idle_before, is_added);
        }
        if let Some(task) = &progress.failed {
            set_member(&mut self.failed, (slot.clone(), task.clone()), is_added);
        }
        match &progress.stage {
            Stage::Old {
                urgency,
                revision,
                is_idle,
            } => {
                set_member(&mut self.old, (*urgency, slot.clone()), is_added);
                set_member(
                    &mut self.old_and_idle,
                    (*urgency, slot.clone()),
                    is_added && *is_idle,
                );
                if let Some(revision) = revision {
                    adjust_entry(&mut self.old_revisions, revision, is_added);
                }
            }
            Stage::Blocked(node) => adjust_entry(&mut self.blocking_nodes, node, is_added),
            Stage::Skipped => adjust(&mut self.skipped, is_added),
            Stage::MaybePinned { task, was_idle } => {
                set_member(&mut self.maybe_pinned, (task.clone(), *was_idle), is_added);
            }
            Stage::Unplaced => adjust(&mut self.unplaced, is_added),
            Stage::InProgress => adjust(&mut self.in_progress, is_added),
            Stage::Opening { task, until } => set_member(&mut self.opening, (*until, task.clone()), is_added),
            Stage::Replaced(until) => set_member(&mut self.delay_ends, (*until, slot.clone()), is_added),
            Stage::Vacant | Stage::Unaffected => {}
        }
    }
}

fn adjust(count: &mut usize, is_added: bool) {
    *count = if is_added { *count + 1 } else { *count - 1 };
}

fn adjust_entry<K: Ord + Clone>(counts: &mut BTreeMap<K, usize>, key: &K, is_added: bool) {
    let count = counts.entry(key.clone()).or_default();
    adjust(count, is_added);
    if *count == 0 {
        counts.remove(key);
    }
}
