//! Keeps an automatic rollback from stopping a started task before its revision's images are known to be available.
//!
//! A manual rollback is checked when it is requested. The planner cannot ask a registry, so an automatic one first
//! replaces the slots that run nothing, such as the one that failed. A task that a node has prepared proves the images.

use super::stage::Stage;
use crate::{
    model::{RollbackOrigin, Service, Slot, Task, TaskId, TaskState, UpdateState, UpdateStatus},
    plan::{
        orchestrator::{
            census::set_member,
            tasks::{is_live, is_unplaceable},
        },
        restart,
    },
};
use std::{collections::BTreeSet, sync::Arc};

/// The slots of an automatic rollback, grouped by what they show about its images.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ImageProbe {
    slots: BTreeSet<(ProbeRole, Slot)>,
    failed: BTreeSet<TaskId>,
}

/// The part that one slot plays in the probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeRole {
    /// A task of the target revision has been prepared.
    Prepared,
    /// A task of the target revision is being prepared.
    Preparing,
    /// The slot is old, and replacing it stops no process.
    Idle,
    /// The slot is old and has a started task.
    Started,
    /// This task of the target revision ended before it started.
    Failed(TaskId),
}

impl ProbeRole {
    /// Classifies a slot by its tasks. Returns `None` unless the service is rolling back automatically.
    pub(super) fn of(
        service: &Service,
        update: &UpdateStatus,
        stage: &Stage,
        tasks: &[Arc<Task>],
    ) -> Option<Self> {
        if update.state != UpdateState::RollingBack
            || service.rollback_origin() != Some(RollbackOrigin::Updater)
        {
            return None;
        }
        let is_target = |task: &Arc<Task>| task.revision == service.revision;
        // The tasks that this rollback has created follow those of the failed revision.
        let new = || tasks.rsplit(|task| !is_target(task)).next().into_iter().flatten();
        let has_reached =
            |task: &Task, state| is_live(task) && (state..=TaskState::Running).contains(&task.status.state);
        let has_started = |task: &Task| task.status.started.is_some_and(|at| at >= update.since);
        let has_failed = |task: &&Arc<Task>| {
            task.status.at >= update.since
                && task.status.started.is_none()
                && restart::ended_by_itself(task)
                && !restart::was_lost(task)
        };
        let is_prepared = |task: &Arc<Task>| is_target(task) && has_reached(task, TaskState::Ready);
        if tasks.iter().any(is_prepared) || new().any(|task| has_started(task)) {
            Some(Self::Prepared)
        } else if matches!(stage, Stage::Old { .. }) {
            let is_started = tasks.iter().any(|task| has_reached(task, TaskState::Starting));
            Some(if is_started { Self::Started } else { Self::Idle })
        } else if let Some(task) = new().find(has_failed) {
            Some(Self::Failed(task.id.clone()))
        } else {
            let is_preparing = new().any(|task| has_reached(task, TaskState::New) && !is_unplaceable(task));
            is_preparing.then_some(Self::Preparing)
        }
    }
}

impl ImageProbe {
    /// Adds a slot, or removes it.
    pub(super) fn account(&mut self, slot: &Slot, role: &ProbeRole, is_added: bool) {
        match role {
            ProbeRole::Failed(task) => set_member(&mut self.failed, task.clone(), is_added),
            _ => set_member(&mut self.slots, (role.clone(), slot.clone()), is_added),
        }
    }

    /// Returns the only slots that may be replaced now, or `None` if the probe restricts nothing.
    pub(super) fn allowed(&self) -> Option<impl Iterator<Item = &Slot>> {
        // If no slot can take a task without stopping one, a single started task has to make room.
        let has_no_probe = !self.has(ProbeRole::Idle) && !self.has(ProbeRole::Preparing);
        let started = self.with(ProbeRole::Started).take(usize::from(has_no_probe));
        self.protects_tasks()
            .then(|| self.with(ProbeRole::Idle).chain(started))
    }

    /// Returns a failed task if every slot that could prove the images has failed.
    pub(super) fn failure(&self) -> Option<&TaskId> {
        let is_over = self.protects_tasks() && !self.has(ProbeRole::Idle) && !self.has(ProbeRole::Preparing);
        if is_over { self.failed.first() } else { None }
    }

    fn protects_tasks(&self) -> bool {
        self.has(ProbeRole::Started) && !self.has(ProbeRole::Prepared)
    }

    fn has(&self, role: ProbeRole) -> bool {
        self.with(role).next().is_some()
    }

    fn with(&self, role: ProbeRole) -> impl Iterator<Item = &Slot> {
        let rest = self.slots.range((role.clone(), Slot::Replica(0))..);
        rest.take_while(move |(other, _)| *other == role)
            .map(|(_, slot)| slot)
    }
}
