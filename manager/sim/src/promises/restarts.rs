//! Checks that an outage alone neither stops a task that was not replaced, nor closes the connections to it.
//!
//! The check follows each running task whose node goes down, until the task is back or a user could see a reason for its stop.

use shoal_core::{
    model::{Availability, DesiredState, NodeState, Service, Slot, Task, TaskId, TaskState, constraint},
    plan::dispatcher::tables_for,
    store::{Event, Object, StoreView},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long the manual promises to keep the connections to a task whose node is down.
const CONNECTION_GRACE: Duration = Duration::from_secs(30);

/// The tasks that must survive the outage of their node.
#[derive(Debug, Default)]
pub(crate) struct Survivors(BTreeSet<TaskId>);

impl Survivors {
    /// Checks the events that lead from `before` to `view`.
    pub(crate) fn check(
        &mut self,
        before: &StoreView,
        view: &StoreView,
        events: &[&Event],
    ) -> Result<(), String> {
        let interrupted: Vec<_> = events
            .iter()
            .filter_map(|event| interrupted_task(before, view, event))
            .collect();
        self.0.extend(interrupted.iter().map(|task| task.id.clone()));
        self.0.retain(|id| {
            view.task(id).is_some_and(|task| {
                must_survive(view, task) && !events.iter().any(|event| explains_stop(view, event, task))
            })
        });
        let mut survivors = self.0.iter().filter_map(|id| view.task(id));
        if let Some(task) = survivors.find(|task| task.status.state == TaskState::Shutdown) {
            return Err(format!(
                "needless restart: task {} was stopped after an outage, but nothing replaced it",
                task.id
            ));
        }
        let mut new = interrupted.into_iter().filter(|task| self.0.contains(&task.id));
        new.try_for_each(|task| check_connections(before, view, task))
    }
}

/// Returns the event's task if that has lost its slot on a node that is down, and was not being replaced already.
fn interrupted_task<'a>(before: &StoreView, view: &StoreView, event: &'a Event) -> Option<&'a Task> {
    let (Object::Task(task), Some(Object::Task(old))) = (&event.object, &event.old) else {
        return None;
    };
    let has_lost_slot = (old.desired, task.desired) == (DesiredState::Running, DesiredState::Shutdown);
    let is_down = view.node(task.node.as_ref()?)?.status.state == NodeState::Down;
    (has_lost_slot
        && is_down
        && task.status.state == TaskState::Running
        && replacement(before, task).is_none())
    .then_some(task)
}

fn replacement<'a>(view: &'a StoreView, task: &Task) -> Option<&'a Arc<Task>> {
    let mut slot = view.tasks_of_slot(&task.service, &task.slot);
    slot.find(|other| other.id != task.id && other.desired <= DesiredState::Running)
}

/// Returns whether the task is still wanted as it is, on its node.
fn must_survive(view: &StoreView, task: &Task) -> bool {
    let Some((service, node)) = view
        .service(&task.service)
        .zip(task.node.as_ref().and_then(|id| view.node(id)))
    else {
        return false;
    };
    let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
    let is_shared_container = |other: &Arc<Task>| {
        other.status.container == task.network_container && other.requested_state() == DesiredState::Running
    };
    task.desired == DesiredState::Shutdown
        && task.revision == service.revision
        && service.spec.own.is_none()
        && (task.run == 0
            || service
                .automation
                .job
                .active_run()
                .is_some_and(|run| run.number == task.run))
        && (matches!(task.slot, Slot::Node(_)) || task.run > 0 || replacement(view, task).is_some())
        && (task.network_container.is_none() || view.tasks_on_node(&node.id).any(is_shared_container))
        && node.spec.availability != Availability::Drain
        && constraints.iter().all(|constraint| constraint.matches(node))
        && !view
            .volume_operations()
            .any(|operation| operation.holds_tasks() && operation.nodes().contains(&node.id))
}

/// Returns whether the event is a change to the task's service, node or data, or the start of its replacement.
fn explains_stop(view: &StoreView, event: &Event, task: &Task) -> bool {
    match (&event.object, &event.old) {
        (Object::Task(other), _) => {
            (&other.service, &other.slot) == (&task.service, &task.slot)
                && other.id != task.id
                && (TaskState::Starting..=TaskState::Complete).contains(&other.status.state)
        }
        (Object::Service(new), Some(Object::Service(old))) => {
            // The stop of a global service changes neither its revision nor its mode.
            let intent = |service: &Service| (service.revision, service.spec.mode, service.is_stopped());
            new.id == task.service && intent(new) != intent(old)
        }
        (Object::Node(new), Some(Object::Node(old))) => {
            task.node.as_ref() == Some(&new.id) && new.spec.availability != old.spec.availability
        }
        (Object::VolumeOperation(operation), _) => {
            let volume = view
                .revision(&task.revision_key())
                .and_then(|revision| super::volume_of(&revision.task));
            operation.volumes.iter().any(|other| Some(&other.name) == volume)
        }
        _ => false,
    }
}

/// Checks that other nodes keep their connections to a task whose replacement has no node, and open no new ones.
fn check_connections(before: &StoreView, view: &StoreView, task: &Task) -> Result<(), String> {
    // One batch of events can span the whole time, if the leader's clock has jumped.
    let own_node = task.node.as_ref().and_then(|id| view.node(id));
    let has_expired = own_node.is_some_and(|node| view.now().since(node.status.at) >= CONNECTION_GRACE);
    if has_expired || replacement(view, task).is_some_and(|next| next.status.state >= TaskState::Assigned) {
        return Ok(());
    }
    for node in view.nodes().filter(|node| task.node.as_ref() != Some(&node.id)) {
        let [old, new] = [before, view].map(|view| tables_for(view, &node.id));
        let has_clients = old.endpoints.contains_key(&task.id) && old.networks.keys().eq(new.networks.keys());
        let is_kept = new.places.contains_key(&task.id)
            && new
                .endpoints
                .get(&task.id)
                .is_some_and(|endpoint| endpoint.draining);
        if has_clients && !is_kept {
            return Err(format!(
                "node {} has no draining endpoint for task {}, whose node is down",
                node.name(),
                task.id
            ));
        }
    }
    Ok(())
}
