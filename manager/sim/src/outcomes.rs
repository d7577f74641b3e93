//! Checks that a revision that has run stays the target of a rollback, whatever happens to its tasks afterwards, and
//! that a restore outdates the migrations of its data.

use crate::promises::volume_of;
use shoal_core::{
    model::{
        DesiredState, Mode, OperationKind, OperationStep, Outcome, RestartCondition, Service, StartCondition,
        TaskState, UpdateState,
    },
    report::problems,
    store::{Event, Object, StoreView},
};
use std::time::Duration;

/// The time that a planner may need to store an outcome after the monitor period.
const MARGIN: Duration = Duration::from_secs(5);

/// Checks one event. `before` is a state that precedes it.
pub(crate) fn check_event(before: &StoreView, event: &Event) -> Result<(), String> {
    match (&event.object, &event.old) {
        (Object::Revision(new), Some(Object::Revision(old))) if new.outcome < old.outcome => Err(format!(
            "the outcome of {:?} went back from {:?} to {:?}",
            new.key, old.outcome, new.outcome
        )),
        (Object::Service(new), Some(Object::Service(old))) if skips_good_revision(before, old, new) => {
            Err(format!(
                "a rollback of {} would skip the good revision {} for {:?}",
                new.spec.name, old.revision, new.previous_revision
            ))
        }
        _ => Ok(()),
    }
}

/// Checks that a restore warns of the migrations that have completed on its volumes, and that `shoal status` then lists them.
/// `view` is the state directly after the event.
pub(crate) fn check_restore(view: &StoreView, event: &Event) -> Result<(), String> {
    let (Object::VolumeOperation(new), Some(Object::VolumeOperation(old))) = (&event.object, &event.old)
    else {
        return Ok(());
    };
    if (new.kind, new.step) != (OperationKind::Restore, OperationStep::Completed) || old.step == new.step {
        return Ok(());
    }
    let is_restored = |name: &String| new.volumes.iter().any(|volume| volume.name == *name);
    let is_affected = |service: &&Service| {
        let mut tasks = view.tasks_of_service(&service.id);
        volume_of(&service.spec.task).is_some_and(is_restored)
            && service.spec.mode.replicas() == Some(1)
            && is_awaited(view, service)
            && tasks.any(|task| (task.revision, task.status.state) == (service.revision, TaskState::Complete))
    };
    for service in view.services().map(AsRef::as_ref).filter(is_affected) {
        let name = &service.spec.name;
        let problems = problems::of_service(view, service, view.now());
        let is_listed = problems
            .iter()
            .any(|problem| problem.kind == "migration-outdated");
        let can_be_listed = service.removal.is_none();
        if new.error.is_empty() || is_listed != can_be_listed {
            return Err(format!(
                "the restore {} does not outdate the migration {name}",
                new.id
            ));
        }
    }
    Ok(())
}

/// Checks that a service whose replicas have all run for long enough has a good revision.
pub(crate) fn check_converged(view: &StoreView, service: &Service) -> Result<(), String> {
    let is_server = matches!(service.spec.mode, Mode::Replicated { .. })
        && service.spec.own.is_none()
        && service.spec.task.restart.condition == RestartCondition::Any
        && !is_awaited(view, service);
    let state = service.update.as_ref().map(|update| update.state);
    let is_rolled_out = matches!(
        state,
        None | Some(UpdateState::Completed | UpdateState::RolledBack)
    );
    let has_lasted = view.tasks_of_service(&service.id).any(|task| {
        let age = task.status.started.map(|started| view.now().since(started));
        (task.revision, task.desired, task.status.state)
            == (service.revision, DesiredState::Running, TaskState::Running)
            && age > Some(service.spec.update.monitor.saturating_add(MARGIN))
    });
    if is_server && is_rolled_out && has_lasted && !is_good(view, service) {
        Err(format!(
            "revision {} of {} has run, but is not good",
            service.revision, service.spec.name
        ))
    } else {
        Ok(())
    }
}

/// Returns whether an update has replaced a good revision without making it the rollback's target.
fn skips_good_revision(before: &StoreView, old: &Service, new: &Service) -> bool {
    let is_updating = new
        .update
        .as_ref()
        .is_some_and(|update| update.state == UpdateState::Updating);
    is_updating
        && new.revision != old.revision
        && old.unpromoted_canary().is_none()
        && is_good(before, old)
        && new.previous_revision != Some(old.revision)
}

fn is_good(view: &StoreView, service: &Service) -> bool {
    let revision = view.revision(&service.revision_key());
    revision.is_some_and(|revision| revision.outcome == Outcome::Good)
}

pub(crate) fn is_awaited(view: &StoreView, service: &Service) -> bool {
    let mut dependencies = view.services().flat_map(|other| &other.spec.depends_on);
    dependencies
        .any(|other| other.service == service.spec.name && other.condition == StartCondition::Completed)
}
