//! Keeps tasks away from data that is being replaced, has been superseded, or was lost.
//!
//! An operation stops the tasks that use its volumes by evicting them. Their replacements stay unscheduled
//! until it ends.

use super::{DataLocation, anonymous, identity, names, placement::DataWait};
use crate::{
    data::mirror::{self, placement},
    model::{
        ClusterVolume, DataName, Node, NodeId, NodeState, OperationStep, Service, ServiceId, Slot, StaleCopy,
        StaleReason, Task, TaskSpec, VolumeOperation,
    },
    plan::{
        one_offs,
        orchestrator::tasks::{is_live, is_stopped},
    },
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Returns whether an operation forbids the slot to run on the node.
pub(crate) fn is_held(view: &StoreView, owner: (&ServiceId, &Slot), node: &NodeId, spec: &TaskSpec) -> bool {
    holding(view).any(|operation| used_volume(view, operation, owner, (node, spec)).is_some())
}

/// Returns whether an operation forbids the task to run on its node.
pub(crate) fn is_task_held(view: &StoreView, task: &Task) -> bool {
    holding(view).any(|operation| uses(view, operation, task)) || placement::evicts(view, task)
}

/// Returns whether the task mounts data that a copy on another node has superseded.
pub(crate) fn mounts_stale_copy(view: &StoreView, task: &Task) -> bool {
    // A service that waits for its removal stops after its dependents, also if its volume is to be deleted.
    if view
        .service(&task.service)
        .is_some_and(|service| service.removal.is_some())
    {
        return false;
    }
    let node = task.node.as_ref().and_then(|id| view.node(id));
    node.zip(view.revision(&task.revision_key()))
        .is_some_and(|(node, revision)| {
            let mounted = names(view, (&task.service, &task.slot), Some(&node.id), &revision.task);
            mounted.iter().any(|name| is_stale(view, node, name))
        })
}

/// Returns whether every task that uses the operation's volumes has stopped.
pub fn is_quiet(view: &StoreView, operation: &VolumeOperation) -> bool {
    let mut tasks = operation
        .nodes()
        .into_iter()
        .flat_map(|node| view.tasks_on_node(node));
    tasks.all(|task| is_stopped(view, task) || !uses(view, operation, task))
}

/// Returns the tasks on other nodes that will follow the volumes which the node is receiving.
pub fn incoming_tasks<'a>(view: &'a StoreView, node: &'a NodeId) -> impl Iterator<Item = &'a Arc<Task>> {
    let operations = view
        .volume_operations()
        .filter(move |it| it.kind.installs() && !it.is_finished() && it.node == *node);
    operations.flat_map(move |operation| {
        let sources = operation
            .nodes()
            .into_iter()
            .filter(move |source| *source != node);
        let tasks = sources.flat_map(|source| view.tasks_on_node(source));
        tasks.filter(|task| is_live(task) && uses(view, operation, task))
    })
}

/// Returns the services that should run on the volumes which the operation has installed. Their one-off tasks do not run again.
pub fn resumed_services(view: &StoreView, operation: &VolumeOperation) -> BTreeSet<ServiceId> {
    if !operation.kind.installs() || operation.step != OperationStep::Completed {
        return BTreeSet::new();
    }
    let has_data = |service: &&Arc<Service>| {
        let is_user = |task: &Arc<Task>| {
            let place = (&operation.node, &service.spec.task);
            used_volume(view, operation, (&service.id, &task.slot), place).is_some()
        };
        view.tasks_of_service(&service.id).any(is_user)
    };
    let keeps_running = |service: &&Arc<Service>| {
        service.spec.own.is_none()
            && service.removal.is_none()
            && !service.spec.mode.is_job()
            && !one_offs::is_one_off(view, service)
    };
    let services = view.services().filter(keeps_running).filter(has_data);
    services.map(|service| service.id.clone()).collect()
}

/// Describes why a task that no data ties to a node must wait for the cluster's records.
pub(crate) fn wait_reason(view: &StoreView, task: &Task) -> Option<String> {
    let spec = &view.revision(&task.revision_key())?.task;
    wait(view, &task.service, &task.slot, spec, &[]).map(|wait| wait.detail)
}

/// Returns why a replica whose data is at `locations` must wait for the cluster's records.
pub(super) fn wait(
    view: &StoreView,
    service: &ServiceId,
    slot: &Slot,
    spec: &TaskSpec,
    locations: &[DataLocation],
) -> Option<DataWait> {
    if view.cluster_volumes().next().is_none() && holding(view).next().is_none() {
        return None;
    }
    let temporary = |detail: String| {
        Some(DataWait {
            detail,
            needs_user: false,
        })
    };
    if let Some(reason) = placement::wait_reason(view, &spec.container, None) {
        return temporary(reason);
    }
    let owner = (service, slot);
    let may_run_on = |node: &NodeId| locations.is_empty() || locations.iter().any(|it| it.node == *node);
    for operation in holding(view) {
        let mut nodes = operation.nodes().into_iter().filter(|node| may_run_on(node));
        if let Some(volume) = nodes.find_map(|node| used_volume(view, operation, owner, (node, spec))) {
            return temporary(format!(
                "a {} of volume {volume} is in progress",
                operation.kind.name()
            ));
        }
    }
    let mounted = names(view, owner, None, spec);
    mounted
        .iter()
        .flat_map(|name| identity::enclosing(name))
        .find_map(|name| {
            let volume = view.cluster_volume(name)?;
            let mut copies = volume
                .stale
                .iter()
                .filter_map(|copy| stale_node(view, volume, copy));
            if let Some(node) = copies.find(|node| may_run_on(&node.id)) {
                let host = node.name();
                return temporary(format!(
                    "an outdated copy of volume {name} on node {host} is being set aside"
                ));
            }
            let is_stray = |at: &DataLocation| {
                view.node(&at.node)
                    .is_some_and(|node| is_stray(view, node, &at.volume))
            };
            let detail = locations
                .iter()
                .all(is_stray)
                .then(|| describe_loss(view, volume))??;
            Some(DataWait {
                detail,
                needs_user: true,
            })
        })
}

/// Returns whether the node's copy of the volume has been superseded.
pub(super) fn is_stale(view: &StoreView, node: &Node, name: &str) -> bool {
    let mut volumes = identity::enclosing(name).filter_map(|name| view.cluster_volume(name));
    mirror::of(view, name).is_some_and(|it| it.primary.node != node.id)
        || volumes.any(|volume| {
            let mut copies = volume.stale.iter();
            copies.any(|copy| copy.node == node.id || is_same_machine(view, volume, copy, node))
        })
}

/// Returns whether the node's data merely has this name: no service has written to it, and it is no recorded replica.
pub(crate) fn is_stray(view: &StoreView, node: &Node, name: &str) -> bool {
    identity::record(node, name).is_none_or(|record| record.writers.is_empty())
        && view
            .cluster_volume(name)
            .is_none_or(|volume| volume.replica_on(&node.id).is_none())
}

/// Returns the ready node that may have the stale copy.
pub(crate) fn stale_node<'a>(
    view: &'a StoreView,
    volume: &ClusterVolume,
    copy: &StaleCopy,
) -> Option<&'a Arc<Node>> {
    let is_ready = |node: &&Arc<Node>| node.status.state == NodeState::Ready;
    let rejoined = || {
        view.nodes()
            .filter(is_ready)
            .find(|node| is_same_machine(view, volume, copy, node))
    };
    view.node(&copy.node).filter(is_ready).or_else(rejoined)
}

/// Returns the ready nodes that have yet to move their copy of the volume to the trash.
pub fn deleting_nodes<'a>(view: &'a StoreView, name: &str) -> impl Iterator<Item = &'a Arc<Node>> {
    view.cluster_volume(name).into_iter().flat_map(move |volume| {
        let copies = volume
            .stale
            .iter()
            .filter(|copy| copy.reason == StaleReason::Replaced);
        copies.filter_map(move |copy| stale_node(view, volume, copy))
    })
}

/// Returns whether `node` may be the machine with the stale copy, after it has left the cluster and joined again.
fn is_same_machine(view: &StoreView, volume: &ClusterVolume, copy: &StaleCopy, node: &Node) -> bool {
    node.name() == copy.hostname && is_lost(view, &copy.node) && volume.replica_on(&node.id).is_none()
}

/// Returns whether the node is down or was removed.
pub fn is_lost(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_none_or(|node| node.status.state == NodeState::Down)
}

/// Returns whether a user has deleted or forgotten the node's copy. A node keeps reporting data that is merely missing.
pub(crate) fn is_deleted(view: &StoreView, node: &NodeId, name: &str) -> bool {
    view.node(node)
        .is_some_and(|node| DataName::parse(name).reported_by(node) == super::Presence::Absent)
}

/// Describes a replica that has a backup and whose node was removed. A task must not start empty in its place.
pub(crate) fn describe_loss(view: &StoreView, volume: &ClusterVolume) -> Option<String> {
    let name = &volume.name;
    let mut replicas = volume.replicas.values();
    let host = &replicas
        .find(|replica| replica.backup.last.is_some() && view.node(&replica.node).is_none())?
        .hostname;
    Some(format!(
        "volume {name} was on node {host}, which is gone: restore it from its backup (shoal volume recover {host}), \
         or start with an empty one (shoal volume forget {name})"
    ))
}

fn holding(view: &StoreView) -> impl Iterator<Item = &Arc<VolumeOperation>> {
    view.volume_operations()
        .filter(|operation| operation.holds_tasks())
}

pub(crate) fn uses(view: &StoreView, operation: &VolumeOperation, task: &Task) -> bool {
    let (Some(node), Some(revision)) = (&task.node, view.revision(&task.revision_key())) else {
        return false;
    };
    used_volume(
        view,
        operation,
        (&task.service, &task.slot),
        (node, &revision.task),
    )
    .is_some()
}

/// Returns a volume of the operation that the slot would mount on the node.
fn used_volume<'a>(
    view: &StoreView,
    operation: &'a VolumeOperation,
    owner: (&ServiceId, &Slot),
    (node, spec): (&NodeId, &TaskSpec),
) -> Option<&'a String> {
    if !operation.nodes().contains(node) {
        return None;
    }
    let mounted = names(view, owner, Some(node), spec);
    let is_part =
        |source: &String, volume: &String| DataName::parse(volume).contains(DataName::parse(source));
    let mut volumes = operation.volumes.iter().map(|volume| &volume.name);
    let (service, slot) = owner;
    let is_own = |volume: &str| {
        view.service(service)
            .is_some_and(|service| anonymous::belongs_to(volume, service, slot))
    };
    volumes.find(|volume| is_own(volume) || mounted.iter().any(|source| is_part(source, volume)))
}
