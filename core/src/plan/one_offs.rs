//! Tells the services that may finish from those that must keep running, and lets a running migration reach its end.

use crate::{
    data::volumes::databases,
    model::{RestartCondition, Service, StartCondition, Task, TaskState, UpdateState},
    plan::{dependencies, listeners, orchestrator::tasks::is_live},
    store::StoreView,
};
use std::collections::BTreeSet;

/// Returns whether the service is a job without a schedule, or one that another service waits for to complete.
pub(crate) fn is_one_off(view: &StoreView, service: &Service) -> bool {
    if service.spec.mode.is_job() {
        return !service.is_scheduled();
    }
    service.spec.task.restart.condition != RestartCondition::Any && dependencies::is_awaited(view, service)
}

/// Returns whether exit code 0 is a success of the service.
pub(crate) fn may_finish(view: &StoreView, service: &Service) -> bool {
    service.spec.mode.is_job()
        || (service.spec.task.restart.condition != RestartCondition::Any && !is_server(view, service))
}

/// Returns whether the task has ended with the success that its service is meant to have.
pub(crate) fn has_finished(view: &StoreView, service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Complete && may_finish(view, service)
}

/// Returns whether clients expect the service to keep running: it has a route or a port, another service needs it to be
/// healthy, or it is a database server.
pub(crate) fn is_server(view: &StoreView, service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.is_job() || spec.own.is_some() || spec.lifecycle.is_removed_at_end {
        return false;
    }
    let has_clients = !spec.ports.is_empty()
        || !listeners::route_ports(service).is_empty()
        || dependencies::is_needed(view, service, StartCondition::Healthy)
        || databases::is_server(view, &spec.task.container);
    has_clients && !dependencies::is_awaited(view, service)
}

/// Returns whether the task runs to its end although its service has a newer revision. On a laptop, a deploy replaces it at
/// once, as Compose does.
pub(crate) fn runs_to_end(view: &StoreView, service: &Service, task: &Task) -> bool {
    task.revision != service.revision
        && is_in_progress(service, task)
        && service.spec.mode.replicas() != Some(0)
        && is_one_off(view, service)
}

/// Returns the migration that the service's update waits for. It was running when the update began, and may need the service.
pub(crate) fn blocking_migration<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Service> {
    let update = service.update.as_ref()?;
    if update.state != UpdateState::Updating {
        return None;
    }
    let is_earlier = |other: &Service| {
        let mut tasks = view.tasks_of_service(&other.id);
        tasks.any(|task| is_in_progress(other, task) && task.status.at < update.since)
    };
    // A migration without dependencies may reach any service of its stack.
    let may_need = |other: &Service| {
        other.spec.depends_on.is_empty() || dependencies::transitive(view, other).contains(&service.spec.name)
    };
    let names =
        BTreeSet::from_iter(view.dependencies_from(service.stack.as_ref()?, StartCondition::Completed, ""));
    let mut awaited = names
        .into_iter()
        .filter_map(|name| Some(&**view.service_by_name(name)?));
    awaited.find(|other| {
        other.id != service.id && is_earlier(other) && may_need(other) && is_one_off(view, other)
    })
}

/// Returns the one-off service whose running task keeps the service's current revision from starting. It may be the same one.
pub(crate) fn awaited_run<'a>(view: &'a StoreView, service: &'a Service) -> Option<&'a Service> {
    if is_one_off(view, service)
        && view
            .tasks_of_service(&service.id)
            .any(|task| runs_to_end(view, service, task))
    {
        return Some(service);
    }
    blocking_migration(view, service)
}

/// Describes the wait for a one-off service's running task.
pub(crate) fn describe_wait(one_off: &Service) -> String {
    let name = &one_off.spec.name;
    let command = if one_off.spec.mode.is_global() {
        format!("rm {name}")
    } else {
        format!("scale {name}=0")
    };
    format!("waits for the running task of {name} to finish; `shoal service {command}` ends that task")
}

fn is_in_progress(service: &Service, task: &Task) -> bool {
    is_live(task)
        && task.status.has_run()
        && !task.status.state.is_terminal()
        && service.stack.is_some()
        && !service.spec.task.container.keeps_files()
}
