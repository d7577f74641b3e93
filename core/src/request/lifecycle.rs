//! Stops, starts and restarts the replicas of services, without a new revision.
//!
//! A stopped service has no replicas, and remembers their number. Its tasks stay as history, which keeps their logs and
//! any [kept files](crate::model::kept_files). A task that is marked as dismissed leaves its slot vacant, so the planner
//! fills the slot as soon as the service wants replicas.

use super::{
    Response,
    container::check_stop,
    ordered::{self, Step},
    rejection::{Rejection, RejectionCode},
    service::{check_not_withdrawn, reject_container},
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        DesiredState, Mode, PendingAction, Revision, RunState, Service, ServiceSpec, Slot, StopOptions, Task,
        WaitCode,
    },
    plan::{
        orchestrator::{
            slot::{SlotState, has_failed, slot_state},
            tasks::slot_tasks,
        },
        waiting,
    },
    store::{Change, Object, ObjectKey, StoreView, resolve},
};
use std::collections::BTreeSet;

/// An operation on all replicas of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceChange {
    /// Starts the replicas that were stopped or have ended, once the service's dependencies are met.
    Start,
    Stop(StopOptions),
    Restart(StopOptions),
    /// Stops each service once those that depend on it have stopped.
    StopInOrder(StopOptions),
    /// Restarts each service once its dependencies run again.
    RestartInOrder {
        options: StopOptions,
        /// Whether a service that is running has its replicas replaced one by one.
        is_rolling: bool,
    },
}

pub(super) fn change(
    tx: &mut Transaction<'_>,
    references: &[String],
    change: &ServiceChange,
) -> PlanResult<Response> {
    let mut ids = Vec::new();
    let mut queued = Vec::new();
    for reference in references {
        let id = &resolve::service(tx.base(), reference)?.id;
        let Some(service) = tx
            .view
            .service(id)
            .cloned()
            .filter(|service| service.removal.is_none())
        else {
            continue;
        };
        reject_container(&service, change.name())?;
        if !matches!(change, ServiceChange::Stop(_) | ServiceChange::StopInOrder(_)) {
            check_not_withdrawn(&tx.view, &service)?;
        }
        match change {
            ServiceChange::Start => drop(start(tx, &service)),
            ServiceChange::Stop(options) => stop(tx, &service, options)?,
            ServiceChange::Restart(options) => restart(tx, &service, options)?,
            ServiceChange::StopInOrder(options) => queued.push(Step {
                service,
                action: PendingAction::Stop,
                stop: options,
            }),
            ServiceChange::RestartInOrder { options, is_rolling } => {
                let action = ordered::restart_action(&tx.view, &service, options, *is_rolling)?;
                queued.push(Step {
                    service,
                    action,
                    stop: options,
                });
            }
        }
        ids.push(id.clone());
    }
    ordered::begin(tx, &queued)?;
    Ok(Response::Scaled { ids })
}

/// Starts the service's replicas that were stopped or have ended. Returns whether it has any.
pub(super) fn start(tx: &mut Transaction<'_>, service: &Service) -> bool {
    let mut ended = slots(&tx.view, service);
    let has_ended = |slot: &Slot| {
        slot_state(&tx.view, service, slot) == SlotState::Ended || has_failed(&tx.view, service, slot)
    };
    ended.retain(|slot| !service.runs_on_request() && has_ended(slot));
    if ended.is_empty() && !service.is_stopped() {
        return false;
    }
    dismiss(tx, service, &ended, &StopOptions::default());
    let mut next = Service {
        spec: spec_when_started(service),
        ..service.clone()
    };
    if service.is_stopped() && service.is_scheduled() {
        // A stop is no outage, whose missed run would be made up for.
        next.automation.job.handled_until = next.automation.job.handled_until.max(tx.wall);
    }
    next.awaits_dependencies = !next.spec.depends_on.is_empty();
    put_if_changed(tx, next);
    true
}

/// Replaces the service's tasks all at once.
pub(super) fn restart(tx: &mut Transaction<'_>, service: &Service, options: &StopOptions) -> PlanResult<()> {
    check_stop(options)?;
    if !service.runs_on_request() {
        dismiss(tx, service, &slots(&tx.view, service), options);
    }
    start(tx, service);
    Ok(())
}

/// Returns the service's spec without the effects of a stop.
pub(crate) fn spec_when_started(service: &Service) -> ServiceSpec {
    let mut spec = service.spec.clone();
    if let Some(count) = spec.lifecycle.stopped_replicas.take() {
        set_replicas(&mut spec, count);
    }
    spec
}

/// Ends the stop of the services to which the request has given replicas, as scaling does.
pub(super) fn finish_scaling(tx: &mut Transaction<'_>) {
    let services = tx.changes().filter_map(|change| match change {
        Change::Put(Object::Service(service)) => Some(service),
        Change::Put(_) | Change::Delete(_) => None,
    });
    let scaled = services.filter(|service| {
        let old = tx.base().service(&service.id);
        let replicas = service.spec.mode.replicas();
        let is_changed = old.is_some_and(|old| old.spec.mode.replicas() != replicas);
        (is_changed || service.is_stopped()) && !service.is_scheduled() && replicas > Some(0)
    });
    for mut service in Vec::from_iter(scaled.map(|service| Service::clone(service))) {
        remove_dismissed_surplus(tx, &service);
        if service.spec.lifecycle.stopped_replicas.take().is_some() {
            tx.put(service);
        }
    }
}

/// Removes the stopped replicas whose numbers exceed the service's count, since the planner fills the lowest ones.
fn remove_dismissed_surplus(tx: &mut Transaction<'_>, service: &Service) {
    let Mode::Replicated { replicas } = service.spec.mode else {
        return;
    };
    for slot in slots(&tx.view, service).split_off(&Slot::Replica(replicas.saturating_add(1))) {
        let tasks = slot_tasks(&tx.view, service, &slot);
        if tasks.last().is_some_and(|task| task.dismissed) {
            for task in tasks {
                tx.put(Task {
                    desired: DesiredState::Remove,
                    ..Task::clone(&task)
                });
            }
        }
    }
}

impl ServiceChange {
    fn name(&self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop(_) | Self::StopInOrder(_) => "stop",
            Self::Restart(_) | Self::RestartInOrder { .. } => "restart",
        }
    }
}

pub(super) fn stop(tx: &mut Transaction<'_>, service: &Service, options: &StopOptions) -> PlanResult<()> {
    check_stop(options)?;
    let name = &service.spec.name;
    let slots = slots(&tx.view, service);
    if service.unpromoted_canary().is_some() {
        let message = format!("service {name:?} has canaries, which a stop would lose");
        return Err(
            Rejection::new(RejectionCode::Conflict, message).with_hint("promote the update, or roll it back")
        );
    }
    let mut states = slots.iter().map(|slot| slot_state(&tx.view, service, slot));
    // A migration that has completed must not run again with the next deploy.
    let has_ended = !service.is_scheduled()
        && slots.len() >= usize::try_from(service.spec.mode.replicas().unwrap_or(1)).unwrap_or(usize::MAX)
        && !slots.is_empty()
        && states.all(|state| state == SlotState::Ended);
    if has_ended || service.is_stopped() {
        return Ok(());
    }
    dismiss(tx, service, &slots, options);
    let mut next = service.clone();
    let count = service.spec.mode.replicas().unwrap_or_default();
    next.spec.lifecycle.stopped_replicas = Some(count);
    next.automation
        .job
        .end_run(RunState::Stopped, "its service was stopped", tx.wall);
    set_replicas(&mut next.spec, 0);
    tx.put(next);
    Ok(())
}

/// Stops the tasks of these slots, and leaves the slots vacant.
fn dismiss(tx: &mut Transaction<'_>, service: &Service, slots: &BTreeSet<Slot>, options: &StopOptions) {
    for slot in slots {
        let tasks = slot_tasks(&tx.view, service, slot);
        let newest = tasks
            .iter()
            .rfind(|task| !task.is_unassigned() && task.desired != DesiredState::Remove);
        for task in &tasks {
            if task.is_unassigned() {
                tx.delete(ObjectKey::Task(task.id.clone()));
            } else if task.is_wanted() || newest.is_some_and(|newest| newest.id == task.id && !task.dismissed)
            {
                let mut next = Task {
                    dismissed: true,
                    desired: DesiredState::Shutdown,
                    ..Task::clone(task)
                };
                if task.is_wanted() {
                    let wait = waiting::wait(task, WaitCode::Stopping, "a user has stopped it", tx.now);
                    (next.stop, next.wait) = (
                        options.clone(),
                        (!task.status.state.is_terminal()).then_some(wait),
                    );
                }
                tx.put(next);
            }
        }
    }
    // The next run may see other data.
    let completed = tx.view.revision(&service.revision_key()).cloned();
    if let Some(revision) = completed.filter(|revision| revision.completion.is_some() && !slots.is_empty()) {
        tx.put(Revision {
            completion: None,
            ..Revision::clone(&revision)
        });
    }
}

fn slots(view: &StoreView, service: &Service) -> BTreeSet<Slot> {
    let tasks = view.tasks_of_service(&service.id);
    tasks
        .filter(|task| task.desired != DesiredState::Remove)
        .map(|task| task.slot.clone())
        .collect()
}

/// Sets the number of tasks. A scheduled job keeps its number, since it has tasks only during a run.
fn set_replicas(spec: &mut ServiceSpec, count: u32) {
    let is_scheduled = spec.automation.schedule.is_some();
    match &mut spec.mode {
        Mode::Replicated { replicas }
        | Mode::ReplicatedJob {
            completions: replicas,
            ..
        } if !is_scheduled => *replicas = count,
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } | Mode::Global | Mode::GlobalJob => {}
    }
}

fn put_if_changed(tx: &mut Transaction<'_>, service: Service) {
    if tx
        .view
        .service(&service.id)
        .is_none_or(|stored| **stored != service)
    {
        tx.put(service);
    }
}
