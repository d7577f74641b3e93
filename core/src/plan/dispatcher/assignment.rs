//! Assignments: the tasks that one node should run, as a full set or as a diff.
//!
//! A node's assignments include a task from when it is scheduled there until it is deleted. Finished tasks
//! stay, so that the worker keeps their logs for as long as the managers keep their history. Status-only
//! changes are not sent, since they come from the worker.

use super::tables::TablesDiff;
use crate::{
    data::volumes::{anonymous, identity, writers::WriterLimits},
    model::{
        ContainerSpec, DataId, GenericAmount, GenericResources, Labels, LiveLimits, MountSource, NodeId,
        PROJECT_CHOSEN_LABEL, PROJECT_SEED_LABEL, PayloadContent, PayloadKey, PublishedPort,
        ResolvedNetworkUse, ServiceLifecycle, Task, TaskId, TaskSpec, TaskState, Timestamp, WallTime,
        templates::{self, TemplateContext},
    },
    plan::{dependencies, devices::is_device_name},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A position in the store's history, (epoch, Raft index). Orders all messages to workers and watchers.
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

/// The tasks that a node should run. Without `prev` this is the full set, and the worker forgets all other
/// tasks. Otherwise it is a diff from `prev`, which must be the worker's current position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignments {
    pub prev: Option<Position>,
    pub position: Position,
    pub tasks: Vec<TaskAssignment>,
    /// Tasks that the worker must stop, remove and forget.
    pub removed: Vec<TaskId>,
    /// Changes to the network tables at the same position; the full tables if there is no `prev`.
    pub tables: TablesDiff,
}

/// Everything a worker needs to run one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskAssignment {
    pub task: Task,
    /// Empty once the service is removed.
    pub service_name: String,
    /// Empty if the service is not part of a stack.
    pub stack_name: String,
    pub spec: TaskSpec,
    pub ports: Vec<PublishedPort>,
    /// The networks of the task's attachments, in the same order.
    pub networks: Vec<ResolvedNetworkUse>,
    /// The versions of the secrets and configs in `spec`, in the same order. The worker fetches their
    /// contents separately.
    pub payloads: Vec<PayloadKey>,
    /// The service's labels, from which the container's are derived.
    pub service_labels: Labels,
    pub service_lifecycle: ServiceLifecycle,
    /// The remaining restart delay during which the task stays `ready`, measured from when this assignment
    /// was built.
    pub hold: Duration,
    /// Whether the task belongs to a standalone container, whose files outlive the task.
    pub standalone: bool,
    /// Names of the service's transitive dependencies. Lets the worker order starts and stops without a
    /// manager.
    pub depends_on: BTreeSet<String>,
    /// The data that the task must mount, by volume name or path. The node may create the task's other data.
    pub data: BTreeMap<String, DataId>,
    /// Whether the node must report the task even if its status is unchanged, so that the managers can adopt it.
    pub awaits_report: bool,
    pub writer_limits: WriterLimits,
    /// Whether the task's anonymous volumes belong to its replica. The node remembers this after the service is removed.
    pub keeps_anonymous_volumes: bool,
}

/// Returns whether the task is assigned and must therefore be sent to its node.
pub(super) fn is_assigned(task: &Task) -> bool {
    task.node.is_some() && task.status.state >= TaskState::Assigned
}

/// Returns the tasks that must be sent to the node, sorted by id.
pub(super) fn tasks_for<'a>(view: &'a StoreView, node: &NodeId) -> impl Iterator<Item = &'a Task> {
    view.tasks_on_node(node)
        .map(AsRef::as_ref)
        .filter(|task| is_assigned(task))
}

/// Builds the assignment of one task. Returns `None` if its revision is gone, which should not happen: the
/// reaper keeps the revisions of all tasks.
pub(super) fn build(view: &StoreView, task: &Task, now: Timestamp) -> Option<TaskAssignment> {
    let revision = view.revision(&task.revision_key())?;
    let service = view.service(&task.service);
    let stack = service.and_then(|service| view.stack(service.stack.as_ref()?));
    let mut spec = templates::expand_for_task(view, task, &revision.task);
    add_generic(&mut spec.container, &task.generic);
    let standalone = service.and_then(|service| service.spec.own.as_ref());
    if standalone
        .is_some_and(|standalone| standalone.awaits_client && task.sequence == standalone.earlier_tasks + 1)
    {
        spec.container.lifecycle.awaits_client = true;
    }
    let container = &mut spec.container;
    if let Some(service) = service
        && standalone.is_some()
    {
        LiveLimits::of(&service.spec.task.container).apply_to(container);
    }
    container.limits.pids = container.limits.pids.or(view.default_pids_limit());
    let update = service.and_then(|service| service.update.as_ref());
    let update = update.filter(|update| update.revision == task.revision);
    date_seeds(
        container,
        update.map_or(revision.meta.created_at, |it| it.started_at),
    );
    container.stop_grace = task.stop.grace.or(container.stop_grace);
    container.stop_signal = task.stop.signal.clone().or(container.stop_signal.take());
    Some(TaskAssignment {
        data: identity::to_mount(view, task, &spec.container),
        task: Task {
            desired: task.requested_state(),
            ..task.clone()
        },
        awaits_report: task.is_disconnected(),
        keeps_anonymous_volumes: service
            .is_some_and(|service| anonymous::are_kept(view, service, &task.slot)),
        writer_limits: WriterLimits::of(view, service.map(AsRef::as_ref), task),
        service_name: service.map_or_else(String::new, |service| service.spec.name.clone()),
        stack_name: stack.map_or_else(String::new, |stack| stack.spec.name.clone()),
        spec,
        ports: revision.ports.clone(),
        networks: revision.networks.clone(),
        payloads: revision.payloads.clone(),
        service_labels: service.map_or_else(Labels::new, |service| service.spec.labels.clone()),
        service_lifecycle: service
            .map(|service| service.spec.lifecycle.clone())
            .unwrap_or_default(),
        hold: task
            .not_before
            .map_or(Duration::ZERO, |not_before| not_before.since(now)),
        standalone: standalone.is_some(),
        depends_on: service.map_or_else(BTreeSet::new, |service| dependencies::transitive(view, service)),
    })
}

fn date_seeds(container: &mut ContainerSpec, chosen_at: WallTime) {
    for mount in &mut container.mounts {
        if let MountSource::Volume { labels, .. } = &mut mount.source
            && labels.contains_key(PROJECT_SEED_LABEL)
        {
            labels.insert(PROJECT_CHOSEN_LABEL.to_owned(), chosen_at.0.to_string());
        }
    }
}

/// Exposes generic resources as environment variables, as Swarm does. A resource named like a CDI device also
/// adds that device.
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

/// Returns the contents of a task's secrets and configs in spec order, with templates expanded. Fails unless
/// the task is assigned to `node`, should run and has not finished.
pub fn payload_contents(
    view: &StoreView,
    node: &NodeId,
    id: &TaskId,
) -> Result<Vec<PayloadContent>, Rejection> {
    let assigned = |task: &&Arc<Task>| {
        let is_current = task.is_wanted() && !task.status.state.is_terminal();
        task.node.as_ref() == Some(node) && is_assigned(task) && is_current
    };
    let task = view.task(id).filter(assigned).ok_or_else(|| {
        let message = format!("task {id} is not assigned to node {node}, or is no longer meant to run");
        Rejection::new(RejectionCode::NotFound, message)
    })?;
    let Some(revision) = view.revision(&task.revision_key()) else {
        return Ok(Vec::new());
    };
    let reject = |message| Rejection::new(RejectionCode::Invalid, message).with_hint("update the service");
    let versions: Result<Vec<_>, _> = revision
        .payloads
        .iter()
        .map(|key| {
            let message = || format!("version {} of {} is no longer stored", key.number, key.payload);
            view.payload_version(key).ok_or_else(|| reject(message()))
        })
        .collect();
    let versions = versions?;
    let stored: Vec<&PayloadContent> = versions.iter().map(|version| &version.content).collect();
    let context = TemplateContext::for_task(view, task);
    let payloads = templates::PayloadContext::new(&revision.task.container, &stored, context);
    let expanded = versions.iter().map(|version| {
        if version.template {
            payloads.expand(&version.content).map_err(reject)
        } else {
            Ok(version.content.clone())
        }
    });
    expanded.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposes_generic_resources_like_swarm() {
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
