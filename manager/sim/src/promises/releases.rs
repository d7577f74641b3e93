//! Checks that a change is done exactly when its tasks run, and that no task stops before its successor can start.

use crate::{operator::is_managed, worker::Worker};
use shoal_core::{
    model::{
        Availability, DesiredState, Mode, NodeState, Revision, Service, Task, TaskState, Timestamp,
        UpdateState, WaitCause,
    },
    report::verdict::{self, AwaitedChange, ChangeState, Goal, Surroundings, Target},
    store::{Event, Object, StoreView},
};
use std::collections::BTreeMap;

/// Checks an event. `view` is the state directly after it.
pub(crate) fn check_event(view: &StoreView, event: &Event) -> Result<(), String> {
    let Object::Task(task) = &event.object else {
        return Ok(());
    };
    let Some(service) = view
        .service(&task.service)
        .filter(|service| service.removal.is_none())
    else {
        return Ok(());
    };
    match &event.old {
        Some(Object::Task(old)) => {
            check_handover(view, service, old, task).and(check_adoption(view, old, task))?;
        }
        _ if view.task(&task.id).is_some() => check_not_withdrawn(view, service, task)?,
        _ => {}
    }
    let is_up = |task: &Task| {
        let node = task.node.as_ref().and_then(|id| view.node(id));
        task.status.state == TaskState::Running
            && node.is_some_and(|node| node.status.state == NodeState::Ready)
            && (service.spec.routing.routes.is_empty()
                || task.status.listening.values().all(|is_open| *is_open))
    };
    if is_reached(view, service, is_up) == Some(false)
        && judge(view, service, view.now()) == ChangeState::Done
    {
        return Err(format!(
            "the change of {} is done, but its replicas do not run it",
            service.spec.name
        ));
    }
    Ok(())
}

/// Compares the verdict on a service that has come to rest with the processes that the workers really have.
pub(crate) fn check_at_rest(view: &StoreView, service: &Service, workers: &[Worker]) -> Result<(), String> {
    let is_up = |task: &Task| {
        let mut held = workers.iter().filter_map(|worker| worker.tasks.get(&task.id));
        held.any(|held| held.state == TaskState::Running && held.is_listening)
    };
    let state = service.update.as_ref().map(|update| update.state);
    let is_rolled_out = matches!(
        state,
        None | Some(UpdateState::Completed | UpdateState::RolledBack)
    );
    let Some(is_reached) = is_reached(view, service, is_up) else {
        return Ok(());
    };
    // No entry may follow the start of the last task, so the cluster time is set beyond its monitor period.
    let later = view.now().after(std::time::Duration::from_secs(3600));
    match judge(view, service, later) {
        ChangeState::Done if !is_reached => Err(format!(
            "the change of {} is done, but its replicas do not run it",
            service.spec.name
        )),
        ChangeState::Done => Ok(()),
        // A dependency that has failed fails the change too.
        other if is_reached && is_rolled_out && !service.awaits_dependencies => Err(format!(
            "{} runs, but its verdict is {other:?}",
            service.spec.name
        )),
        ChangeState::Pending(_) | ChangeState::Failed(_) => Ok(()),
    }
}

fn judge(view: &StoreView, service: &Service, now: Timestamp) -> ChangeState {
    let target = Target {
        revision: Some(service.revision),
        ..Target::of(service, Goal::Ready)
    };
    let change = AwaitedChange {
        targets: vec![target],
        since: now,
    };
    verdict::judge(&Surroundings::new(view, &BTreeMap::new(), now), &change).state
}

/// Returns whether exactly the desired replicas are up, all with the current revision. This does not ask the product. Returns
/// `None` unless the service is a plain server.
fn is_reached(view: &StoreView, service: &Service, is_up: impl Fn(&Task) -> bool) -> Option<bool> {
    let Mode::Replicated { replicas } = service.spec.mode else {
        return None;
    };
    let is_server = service.spec.task.restart.condition == shoal_core::model::RestartCondition::Any;
    let is_sidecar = service.spec.task.container.shares_with().is_some();
    if !is_server || is_sidecar || service.spec.own.is_some() || service.unpromoted_canary().is_some() {
        return None;
    }
    let tasks = view.tasks_of_service(&service.id);
    let live = Vec::from_iter(tasks.filter(|task| task.desired <= DesiredState::Running));
    Some(
        u32::try_from(live.len()) == Ok(replicas)
            && live
                .iter()
                .all(|task| task.revision == service.revision && is_up(task)),
    )
}

/// Checks that an update stops a running task only when the node of its successor has the image.
fn check_handover(view: &StoreView, service: &Service, old: &Task, new: &Task) -> Result<(), String> {
    let is_replaced = (old.desired, new.desired, new.status.state)
        == (DesiredState::Running, DesiredState::Shutdown, TaskState::Running)
        && new
            .wait
            .as_ref()
            .is_some_and(|wait| wait.cause == Some(WaitCause::Replaced));
    let node = new.node.as_ref().and_then(|id| view.node(id));
    // A task may have to leave its node, with or without a successor.
    let may_stay = node.is_some_and(|node| {
        node.status.state == NodeState::Ready && node.spec.availability != Availability::Drain
    }) && view.volume_operations().all(|operation| operation.is_finished())
        && new.network_container.is_none()
        && service.spec.automation.affinity.near.is_empty()
        && service.spec.automation.affinity.apart.is_empty();
    let others = Vec::from_iter(
        view.tasks_of_slot(&new.service, &new.slot)
            .filter(|task| task.desired <= DesiredState::Running),
    );
    let is_prepared = others.is_empty() || others.iter().any(|task| task.status.state >= TaskState::Ready);
    if is_managed(service) && is_replaced && may_stay && !is_prepared {
        return Err(format!(
            "task {} was stopped before its successor had its image: {others:?}",
            new.id
        ));
    }
    Ok(())
}

/// Checks that a task takes over another revision only if that has the same container.
fn check_adoption(view: &StoreView, old: &Task, new: &Task) -> Result<(), String> {
    let container = |revision: &Revision| {
        let mut container = revision.task.container.clone();
        (container.stop_grace, container.stop_signal) = (None, None);
        (
            container,
            revision.task.force_update,
            revision.ports.clone(),
            revision.payloads.clone(),
        )
    };
    match view
        .revision(&old.revision_key())
        .zip(view.revision(&new.revision_key()))
    {
        Some((one, other)) if container(one) != container(other) => Err(format!(
            "task {} took over {:?}, which has another container",
            new.id, other.key
        )),
        Some(_) | None => Ok(()),
    }
}

/// Checks that a one-off service that has completed gets no new task after its release was rolled back.
fn check_not_withdrawn(view: &StoreView, service: &Service, new: &Task) -> Result<(), String> {
    let mut slot = view.tasks_of_slot(&new.service, &new.slot);
    let has_completed =
        slot.any(|task| (task.revision, task.status.state) == (new.revision, TaskState::Complete));
    if service.release.is_withdrawn
        && has_completed
        && new.run == 0
        && crate::outcomes::is_awaited(view, service)
    {
        return Err(format!(
            "{} runs again after its release was rolled back",
            service.spec.name
        ));
    }
    Ok(())
}
