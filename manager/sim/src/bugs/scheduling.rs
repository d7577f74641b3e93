//! Planted bugs that break the promises about data, jobs, placement and updates.

use super::PlantedBug;
use crate::promises::volume_of;
use shoal_core::{
    model::{
        DesiredState, IdGen, JobRun, RestartCondition, Revision, RevisionKey, RunState, Service, Task,
        TaskId, TaskState, UpdateState, Wait, WaitCode,
    },
    request::{Response, StackAction},
    store::{Change, Object, StoreView},
};

pub(super) fn corrupt(bug: PlantedBug, view: &StoreView, changes: &mut Vec<Change>, ids: &mut IdGen) {
    let mut added = Vec::new();
    for change in changes.iter_mut() {
        let replacement = match &*change {
            Change::Put(Object::Task(task)) if bug == PlantedBug::JobRetried => {
                added.extend(retry(view, task, ids).map(Change::from));
                None
            }
            Change::Put(Object::Task(task)) if bug == PlantedBug::SilentTaskStopped => {
                stop_silent_task(view, task).map(Change::from)
            }
            Change::Put(Object::Task(task)) => misplace(bug, view, task).map(Change::from),
            Change::Put(Object::Service(service)) if bug == PlantedBug::RunTimeNotRecorded => {
                forget_time(view, service).map(Change::from)
            }
            Change::Put(Object::Service(service)) if bug == PlantedBug::SameSpecRolledOut => {
                roll_out_again(view, service).map(|(service, revision)| {
                    added.push(revision.into());
                    service.into()
                })
            }
            _ => None,
        };
        if let Some(replacement) = replacement {
            *change = replacement;
        }
    }
    changes.extend(added);
}

/// Leaves an update out of a deploy's report.
pub(super) fn corrupt_request(bug: Option<PlantedBug>, response: &mut Response) {
    if let (Some(PlantedBug::ChangeNotListed), Response::Stack { changes, .. }) = (bug, response) {
        changes.retain(|it| it.action != StackAction::Update);
    }
}

/// Returns another task for a run that has just ended without a restart policy.
fn retry(view: &StoreView, task: &Task, ids: &mut IdGen) -> Option<Task> {
    let was_running = view.task(&task.id)?.status.state == TaskState::Running;
    let runs_once = view.revision(&task.revision_key())?.task.restart.condition == RestartCondition::None;
    let mut next = task.clone();
    (next.id, next.sequence) = (TaskId::mint(ids), task.sequence + 1);
    (next.desired, next.status.state, next.attachments) =
        (DesiredState::Running, TaskState::Assigned, Vec::new());
    (task.run > 0 && runs_once && was_running && task.status.state.is_terminal()).then_some(next)
}

/// Requests the stop of a service's task as soon as its node is down.
fn stop_silent_task(view: &StoreView, task: &Task) -> Option<Task> {
    let is_job = view.service(&task.service)?.spec.mode.is_job();
    let mut next = (task.is_disconnected() && !is_job).then(|| task.clone())?;
    next.wait.as_mut()?.code = WaitCode::Stopping;
    Some(next)
}

/// Sends a task with a volume to another node, or leaves one with `near` rules without a node.
fn misplace(bug: PlantedBug, view: &StoreView, task: &Task) -> Option<Task> {
    let is_placed =
        task.status.state == TaskState::Assigned && view.task(&task.id).is_none_or(|old| old.node.is_none());
    if !is_placed {
        return None;
    }
    let spec = &view.service(&task.service)?.spec;
    let mut next = task.clone();
    if bug == PlantedBug::DataIgnored && volume_of(&spec.task).is_some() && task.sequence > 1 {
        let other = view
            .nodes()
            .find(|node| node.is_active() && Some(&node.id) != task.node.as_ref())?;
        next.node = Some(other.id.clone());
    } else if bug == PlantedBug::PlacementNotFound && !spec.automation.affinity.near.is_empty() {
        (next.node, next.status.state) = (None, TaskState::Pending);
        next.wait = Some(Wait {
            code: WaitCode::ConstraintUnmet,
            ..task.wait.clone()?
        });
    } else {
        return None;
    }
    Some(next)
}

/// Leaves a scheduled time unhandled. When the planner then skips that time because it has a run, starts another one.
fn forget_time(view: &StoreView, service: &Service) -> Option<Service> {
    let old = &view.service(&service.id)?.automation.job;
    let mut next = service.clone();
    let job = &mut next.automation.job;
    let due = std::mem::replace(&mut job.handled_until, old.handled_until);
    let ended = (old.runs.last()).filter(|run| run.due == Some(due) && run.state != RunState::Running);
    job.runs.extend(ended.map(|run| JobRun {
        number: run.number + 1,
        state: RunState::Running,
        finished_at: None,
        ..run.clone()
    }));
    Some(next)
}

/// Starts another update to the spec that an update has just completed.
fn roll_out_again(view: &StoreView, service: &Service) -> Option<(Service, Revision)> {
    let mut next = service.clone();
    let update = next
        .update
        .as_mut()
        .filter(|it| it.state == UpdateState::Completed)?;
    let number = view
        .revisions_of_service(&service.id)
        .map(|it| it.key.number)
        .max()?
        + 1;
    (update.state, update.revision, next.revision) = (UpdateState::Updating, number, number);
    let revision = Revision {
        key: RevisionKey {
            service: service.id.clone(),
            number,
        },
        ..Revision::clone(view.revision(&service.revision_key())?)
    };
    Some((next, revision))
}
