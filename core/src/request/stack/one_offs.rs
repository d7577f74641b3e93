//! Decides when a deploy or a rollback runs a service that ends by itself, such as a database migration.
//!
//! A deploy runs such a service again if it has failed, or if its data has been replaced. A rollback does not run it: the
//! earlier migration has been applied already, and usually refuses the newer schema.

use super::{Deploy, is_replaced};
use crate::{
    data::volumes::noun,
    model::{Mode, RestartCondition, Service, ServiceSpec, Slot, StackSpec, StartCondition, TaskState},
    plan::{
        dependencies::{
            self,
            completion::{self, has_completed},
        },
        orchestrator::slot,
    },
    request::{
        StackAction,
        service::{self, ServiceUpdate},
        transaction::{PlanResult, Transaction},
    },
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const RETRIED: &str = "runs again, since its last task did not succeed";

/// How a deploy or a rollback avoids running a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Skip {
    /// The service has completed, and stays as it is.
    Completed,
    /// The service has not completed. It gets its earlier spec without replicas, so that nothing waits for it.
    Stopped,
    /// The user has named other services.
    Unselected,
}

impl Skip {
    pub(super) fn detail(self) -> &'static str {
        match self {
            Self::Completed => "has completed; a rollback does not run it again",
            Self::Stopped => "stopped; a rollback does not run it again, but the next deploy does",
            Self::Unselected => "not selected",
        }
    }
}

impl Deploy<'_> {
    /// Runs the unchanged migrations again that have not run on the data which the deploy gives them.
    ///
    /// A job that no service awaits is only reported, because it may overwrite data that has just been restored.
    pub(super) fn repeat_migrations(&mut self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        if self.options.starts_ended {
            return Ok(());
        }
        for change in &mut self.changes {
            let name = &change.service;
            let is_kept = !self.skipped.contains_key(name) && !is_replaced(tx, name);
            let service = tx.view.service_by_name(name).cloned();
            let Some(service) = service.filter(|service| is_kept && has_completed(&tx.view, service)) else {
                continue;
            };
            let Some(data) = completion::unseen_data(tx.base(), &tx.view, &service) else {
                continue;
            };
            let cause = format!("it has not run on the present {} {data}", noun(&data));
            if dependencies::is_awaited(&tx.view, &service) {
                let update = ServiceUpdate {
                    spec: &service.spec,
                    force: true,
                };
                service::apply_update(tx, &service, &update, Some(self.spec))?;
                change.action = StackAction::Update;
                change.details.push(format!("runs again, since {cause}"));
            } else if service.spec.mode.is_job() {
                change
                    .details
                    .push(format!("{cause}; `shoal job run {name}` runs it again"));
            }
        }
        Ok(())
    }
}

/// Returns whether a slot of the service has ended without success, and its restart policy does not retry it.
pub(super) fn has_failed(view: &StoreView, service: &Service) -> bool {
    let slots: BTreeSet<&Slot> = view
        .tasks_of_service(&service.id)
        .map(|task| &task.slot)
        .collect();
    !service.runs_on_request()
        && slots
            .into_iter()
            .any(|slot| slot::has_failed(view, service, slot))
}

/// Returns the services that a rollback to `target` must not run, by their full names, and removes the replicas of those
/// that it stops. `has_run` is whether the deploy of `target` succeeded.
pub(super) fn skip_in_rollback(
    view: &StoreView,
    target: &mut StackSpec,
    has_run: bool,
) -> BTreeMap<String, Skip> {
    let dependencies = target.services.values().flat_map(|spec| &spec.depends_on);
    let awaited: BTreeSet<String> = dependencies
        .filter(|dependency| dependency.condition == StartCondition::Completed)
        .map(|dependency| dependency.service.clone())
        .collect();
    let mut skipped = BTreeMap::new();
    for spec in target.services.values_mut() {
        let is_one_off = spec.mode.is_job() || awaited.contains(&spec.name);
        let may_end = is_one_off || spec.task.restart.condition != RestartCondition::Any;
        if !may_end || spec.automation.schedule.is_some() {
            continue;
        }
        let current = view.service_by_name(&spec.name).filter(|it| it.removal.is_none());
        // A server that exits with 0 also completes, so a service must have been a one-off in `target` too.
        let was_one_off = is_one_off || current.is_some_and(|it| always_ended_by_itself(view, it));
        if was_one_off && current.is_some_and(|it| has_completed(view, it)) {
            skipped.insert(spec.name.clone(), Skip::Completed);
        } else if is_one_off && has_run && remove_replicas(spec) {
            skipped.insert(spec.name.clone(), Skip::Stopped);
        }
    }
    skipped
}

/// Returns whether no recorded task of the service had to be stopped after it had started.
fn always_ended_by_itself(view: &StoreView, service: &Service) -> bool {
    view.tasks_of_service(&service.id)
        .all(|task| task.status.state != TaskState::Shutdown || task.status.started.is_none())
}

/// Sets the number of tasks to zero. Returns false for a global service, which has no such number.
fn remove_replicas(spec: &mut ServiceSpec) -> bool {
    match &mut spec.mode {
        Mode::Replicated { replicas: count }
        | Mode::ReplicatedJob {
            completions: count, ..
        } => *count = 0,
        Mode::Global | Mode::GlobalJob => return false,
    }
    true
}
