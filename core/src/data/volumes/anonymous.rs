//! Treats the anonymous volume of a service's only replica as data, once its task has written to it.
//!
//! A node reports such a volume only from then on, under a name that [identifies the replica](VolumeSlot). With several replicas,
//! each merely prefers the node that it had.

use super::{holds, identity};
use crate::{
    model::{
        ContainerSpec, MountSource, Node, NodeId, NodeState, Service, Slot, Task, TaskState, VolumeSlot,
    },
    store::{StoreView, format},
};
use std::collections::BTreeSet;

/// Returns whether the slot's anonymous volumes outlive its tasks.
pub fn are_kept(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    view.version() >= format::KEPT_DATA && service.keeps_anonymous_volumes(slot)
}

/// Returns whether the service has one replica at most, even when it is started or scaled automatically.
pub fn is_single(service: &Service) -> bool {
    super::replicas::max_tasks(service) <= 1
}

/// Returns the anonymous volumes that tie the replica to a node. `node` defaults to the one that the replica had, or else to any.
pub(crate) fn tying(
    view: &StoreView,
    (service, slot): (&Service, &Slot),
    node: Option<&NodeId>,
    container: &ContainerSpec,
) -> BTreeSet<String> {
    if *slot != Slot::Replica(1) || !is_single(service) {
        return BTreeSet::new();
    }
    written(view, (service, slot), node, container)
}

/// Returns the slot's anonymous volumes that were written to, except at the paths for which `container` has another use.
pub fn written(
    view: &StoreView,
    (service, slot): (&Service, &Slot),
    node: Option<&NodeId>,
    container: &ContainerSpec,
) -> BTreeSet<String> {
    if !are_kept(view, service, slot) {
        return BTreeSet::new();
    }
    let replica = VolumeSlot::new(&service.spec.name, slot);
    let prefix = replica.prefix();
    let recorded = service.volume_nodes.get(&replica.number);
    let known = recorded.into_iter().flat_map(|found| &found.volumes);
    let mut names = BTreeSet::from_iter(known.filter(|name| name.starts_with(&prefix)).cloned());
    if let Some(id) = node.or(recorded.map(|found| &found.node)) {
        names.extend(
            view.node(id)
                .into_iter()
                .flat_map(|node| on_node(node, service, &prefix)),
        );
    } else {
        names.extend(view.nodes().flat_map(|node| on_node(node, service, &prefix)));
        let records = view
            .cluster_volumes()
            .filter(|volume| volume.name.starts_with(&prefix));
        let lost = records.filter(|volume| holds::describe_loss(view, volume).is_some());
        names.extend(lost.map(|volume| volume.name.clone()));
    }
    // The copies that moves and restores set aside have the prefix too.
    names.retain(|name| belongs_to(name, service, slot));
    if !names.is_empty() {
        for path in replaced_paths(container) {
            names.remove(&replica.volume(path));
        }
    }
    names
}

/// Returns the written anonymous volumes of all the service's replicas whose nodes are recorded.
pub fn of_service(view: &StoreView, service: &Service) -> BTreeSet<String> {
    let container = &service.spec.task.container;
    let slots = service.volume_nodes.keys().map(|number| Slot::Replica(*number));
    slots
        .flat_map(|slot| written(view, (service, &slot), None, container))
        .collect()
}

/// Returns the services that an anonymous volume ties to a node, each with that node.
pub fn tied_services(view: &StoreView) -> impl Iterator<Item = (&Service, &Node)> {
    view.services().filter_map(|service| {
        // The replica's node is recorded a moment after that has reported the volume.
        let mut tasks = view.tasks_of_slot(&service.id, &Slot::Replica(1));
        let running = tasks.find(|task| task.status.state == TaskState::Running);
        let recorded = service.volume_nodes.get(&1).map(|found| &found.node);
        let node = view.node(recorded.or_else(|| running?.node.as_ref())?)?;
        let names = tying(
            view,
            (service, &Slot::Replica(1)),
            Some(&node.id),
            &service.spec.task.container,
        );
        (!names.is_empty()).then_some((&**service, &**node))
    })
}

/// Returns the nodes that have yet to report whether the tasks that ran `before` the finalisation have written to anonymous volumes.
pub fn awaited_nodes<'a>(before: &'a StoreView, view: &'a StoreView) -> impl Iterator<Item = &'a Node> {
    let may_be_tied = |task: &Task| {
        let service = view.service(&task.service);
        task.status.state == TaskState::Running
            && view
                .task(&task.id)
                .is_some_and(|now| !now.status.state.is_terminal())
            && service.is_some_and(|service| is_single(service) && are_kept(view, service, &task.slot))
    };
    let tasks = before.tasks().filter(|task| may_be_tied(task));
    let ids = BTreeSet::from_iter(tasks.filter_map(|task| task.node.as_ref()));
    let nodes = ids.into_iter().filter_map(|id| view.node(id).map(|node| &**node));
    nodes.filter(|node| node.description.as_ref().is_none_or(|it| !it.has_adopted_volumes))
}

/// Returns whether the volume belongs to this slot, whether or not it exists.
pub(crate) fn belongs_to(name: &str, service: &Service, slot: &Slot) -> bool {
    VolumeSlot::of_volume(name) == Some(VolumeSlot::new(&service.spec.name, slot))
}

/// Returns the node's anonymous volumes that are due for the trash: those of removed services, and those that one of several
/// replicas has left behind for a copy on another node.
pub(crate) fn abandoned<'a>(view: &'a StoreView, node: &'a Node) -> impl Iterator<Item = &'a String> {
    let current = if node.status.state == NodeState::Ready {
        node.description.as_ref()
    } else {
        None
    };
    let records = current.into_iter().flat_map(|description| &description.data);
    records.filter_map(move |(name, record)| {
        let owner = record.owner.as_ref()?;
        let is_abandoned = match view.service(&owner.service) {
            None => {
                !owner.is_outlasted
                    && view
                        .tasks_of_service(&owner.service)
                        .all(|task| task.node.as_ref() != Some(&node.id))
            }
            Some(service) => !is_single(service) && is_superseded(view, service, node, name),
        };
        let is_busy = || {
            let mut operations = view.volume_operations();
            operations.any(|operation| !operation.is_finished() && operation.involves(name, &node.id))
        };
        (is_abandoned && !record.missing && !is_busy()).then_some(name)
    })
}

fn is_superseded(view: &StoreView, service: &Service, node: &Node, name: &str) -> bool {
    let Some(replica) = VolumeSlot::of_volume(name) else {
        return false;
    };
    let home = service.volume_nodes.get(&replica.number);
    home.is_some_and(|home| home.node != node.id && home.volumes.contains(name))
        && view
            .tasks_of_slot(&service.id, &Slot::Replica(replica.number))
            .all(|task| task.node.as_ref() != Some(&node.id) || task.status.state.is_terminal())
}

/// Returns the node's volumes with the prefix, except those of an earlier service with the same name.
fn on_node<'a>(node: &'a Node, service: &'a Service, prefix: &'a str) -> impl Iterator<Item = String> + 'a {
    let from = (std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded);
    let listed = node
        .description
        .iter()
        .flat_map(move |description| description.volumes.range::<str, _>(from));
    listed
        .take_while(move |name| name.starts_with(prefix))
        .filter(|name| {
            let owner = identity::record(node, name).and_then(|record| record.owner.as_ref());
            owner.is_none_or(|owner| owner.service == service.id)
        })
        .cloned()
}

/// Returns the paths at which the container does not get its replica's volume, even if its image declares one.
pub fn replaced_paths(container: &ContainerSpec) -> impl Iterator<Item = &String> {
    let mounted = container
        .mounts
        .iter()
        .filter(|mount| !is_replica_mount(&mount.source));
    mounted
        .map(|mount| &mount.target)
        .chain(&container.lifecycle.ephemeral)
}

/// Returns whether the source is an anonymous volume on the node's own disk.
pub fn is_replica_mount(source: &MountSource) -> bool {
    matches!(source, MountSource::Volume { name: None, driver, .. } if !super::owners::has_options(driver))
}
