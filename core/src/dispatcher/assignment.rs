//! Assignments: what one node shall run, complete or as a diff from what it holds.
//!
//! A task is a node's business from its assignment until it is deleted: one that has ended stays, so that
//! the worker keeps its logs as long as the managers keep its history. A change of nothing but its
//! status is not sent: it is the worker that reports it.

use super::tables::TablesDiff;
use crate::{
    dependencies,
    devices::is_device_name,
    model::{
        AWAITS_CLIENT, ContainerSpec, Content, DesiredState, GenericAmount, GenericResources, Labels,
        LiveLimits, NodeId, PayloadKey, PublishedPort, ResolvedUse, Task, TaskId, TaskSpec, TaskState,
        Timestamp,
    },
    placeholders::{self, Facts},
    refusal::{Refusal, RefusalCode},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Orders everything workers and watchers are told: (epoch, Raft index).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub epoch: u64,
    pub index: u64,
}

impl Position {
    pub fn of(view: &StoreView) -> Self {
        Self {
            epoch: view.epoch(),
            index: view.index(),
        }
    }
}

/// What a node shall run. With no `prev`, what is not named is to be forgotten; otherwise a diff from
/// `prev`, which must be the position the worker holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignments {
    pub prev: Option<Position>,
    pub position: Position,
    pub tasks: Vec<TaskAssignment>,
    /// No longer the node's business: stop, remove, forget.
    pub removed: Vec<TaskId>,
    /// What changed of the networks, of the same position; everything where there is no `prev`.
    pub tables: TablesDiff,
}

/// Everything a worker needs to know of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskAssignment {
    pub task: Task,
    /// Empty once the service is removed.
    pub service_name: String,
    /// Empty for a service of no stack.
    pub stack_name: String,
    pub spec: TaskSpec,
    pub ports: Vec<PublishedPort>,
    /// The networks of its attachments, in their order.
    pub networks: Vec<ResolvedUse>,
    /// The versions of the secrets and configs of `spec`, in its order; the worker asks for their contents.
    pub payloads: Vec<PayloadKey>,
    /// Labels of the service, for the container's own.
    pub service_labels: Labels,
    /// How long the task is still held at `ready` (a restart's delay), from when this was made.
    pub hold: Duration,
    /// Its service is a container of the node's own, whose files outlive the task.
    pub own: bool,
    /// Names of the services that its service depends on, directly or not. Orders starts and stops without a manager.
    pub depends_on: BTreeSet<String>,
}

/// Is the task something its node must be told of?
pub(super) fn concerns_node(task: &Task) -> bool {
    task.node.is_some() && task.status.state >= TaskState::Assigned
}

/// Everything the node must be told of, sorted by task id.
pub(super) fn tasks_for<'a>(view: &'a StoreView, node: &NodeId) -> impl Iterator<Item = &'a Task> {
    view.tasks_on_node(node)
        .map(AsRef::as_ref)
        .filter(|task| concerns_node(task))
}

/// Builds the assignment of one task. `None` if its revision is gone, which cannot be: the reaper keeps
/// the revisions of all tasks.
pub(super) fn build(view: &StoreView, task: &Task, now: Timestamp) -> Option<TaskAssignment> {
    let revision = view.revision(&task.revision_key())?;
    let service = view.service(&task.service);
    let stack = service.and_then(|service| view.stack(service.stack.as_ref()?));
    let mut spec = placeholders::for_task(view, task, &revision.task);
    add_generic(&mut spec.container, &task.generic);
    let own = service.and_then(|service| service.spec.own.as_ref());
    if own.is_some_and(|own| own.awaits_client && task.sequence == own.earlier_tasks + 1) {
        let labels = &mut spec.container.labels;
        labels.insert(AWAITS_CLIENT.to_owned(), String::new());
    }
    let container = &mut spec.container;
    if let Some(service) = service.filter(|_| own.is_some()) {
        LiveLimits::of(&service.spec.task.container).write(container);
    }
    container.stop_grace = task.stop.grace.or(container.stop_grace);
    container.stop_signal = task.stop.signal.clone().or(container.stop_signal.take());
    Some(TaskAssignment {
        task: task.clone(),
        service_name: service.map_or_else(String::new, |service| service.spec.name.clone()),
        stack_name: stack.map_or_else(String::new, |stack| stack.spec.name.clone()),
        spec,
        ports: revision.ports.clone(),
        networks: revision.networks.clone(),
        payloads: revision.payloads.clone(),
        service_labels: service.map_or_else(Labels::new, |service| service.spec.labels.clone()),
        hold: task
            .not_before
            .map_or(Duration::ZERO, |not_before| not_before.since(now)),
        own: own.is_some(),
        depends_on: service.map_or_else(BTreeSet::new, |service| dependencies::transitive(view, service)),
    })
}

/// Tells the container which generic resources it has, as Swarm does. One whose name is that of a CDI device brings the
/// device.
fn add_generic(container: &mut ContainerSpec, generic: &GenericResources) {
    for (kind, amount) in generic {
        let value = match amount {
            GenericAmount::Count(count) => count.to_string(),
            GenericAmount::Names(names) => names.join(","),
        };
        let variable = format!("DOCKER_RESOURCE_{}", kind.to_uppercase());
        container.env.insert(variable, value);
        if let GenericAmount::Names(names) = amount {
            let devices = names.iter().filter(|name| is_device_name(name));
            container.cdi.names.extend(devices.cloned());
        }
    }
}

/// The contents of a task's secrets and configs, in the order of its spec and with their placeholders filled in, for the node
/// that it is assigned to. No node gets those of a task that it does not run, or has ended.
pub fn contents(view: &StoreView, node: &NodeId, id: &TaskId) -> Result<Vec<Content>, Refusal> {
    let assigned = |task: &&Arc<Task>| {
        let is_current = task.desired <= DesiredState::Running && !task.status.state.is_terminal();
        task.node.as_ref() == Some(node) && concerns_node(task) && is_current
    };
    let task = view.task(id).filter(assigned).ok_or_else(|| {
        let message = format!("task {id} is not assigned to node {node}, or shall not run any more");
        Refusal::new(RefusalCode::NotFound, message)
    })?;
    let Some(revision) = view.revision(&task.revision_key()) else {
        return Ok(Vec::new());
    };
    let refused = |message| Refusal::new(RefusalCode::Invalid, message).with_hint("update the service");
    let versions: Result<Vec<_>, _> = revision
        .payloads
        .iter()
        .map(|key| {
            let message = || format!("version {} of {} is no longer stored", key.number, key.payload);
            view.payload_version(key).ok_or_else(|| refused(message()))
        })
        .collect();
    let versions = versions?;
    let stored: Vec<&Content> = versions.iter().map(|version| &version.content).collect();
    let facts = Facts::of(view, task);
    let payloads = placeholders::Payloads::new(&revision.task.container, &stored, facts);
    let filled = versions.iter().map(|version| match version.template {
        true => payloads.fill(&version.content).map_err(refused),
        false => Ok(version.content.clone()),
    });
    filled.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_hear_of_their_generic_resources_as_from_swarm() {
        let mut container = ContainerSpec::default();
        let names = ["nvidia.com/gpu=0", "UUID2"].map(str::to_owned).to_vec();
        let generic = GenericResources::from([
            ("gpu".to_owned(), GenericAmount::Names(names)),
            ("ssd".to_owned(), GenericAmount::Count(3)),
        ]);
        add_generic(&mut container, &generic);
        assert_eq!(container.env["DOCKER_RESOURCE_GPU"], "nvidia.com/gpu=0,UUID2");
        assert_eq!(container.env["DOCKER_RESOURCE_SSD"], "3");
        assert_eq!(container.cdi.names, ["nvidia.com/gpu=0"]);
    }
}
