//! Keeps the replicas of a service on one node if they mount the same writable volume, as they would share it under Compose.
//!
//! A spec that keeps its replicas apart gets separate copies. So does a service that has such copies already.

use super::{DataLocation, has, identity, is_node_local, sharers};
use crate::{
    model::{Mount, MountSource, Node, NodeId, PortMode, Service, Slot, Task, TaskSpec},
    plan::orchestrator::tasks::is_live,
    store::StoreView,
};
use std::collections::BTreeSet;

/// Returns the highest number of replicas that the service can reach without a new spec.
pub(crate) fn max_tasks(service: &Service) -> u32 {
    let spec = &service.spec;
    let scaled = spec.automation.autoscale.map(|autoscale| autoscale.max);
    let replicas = scaled
        .or(spec.lifecycle.stopped_replicas)
        .or(spec.mode.replicas());
    replicas.unwrap_or(u32::MAX)
}

/// Returns whether the spec rules out two replicas on one node.
pub(crate) fn forbids_meeting(service: &Service) -> bool {
    let spec = &service.spec;
    spec.mode.is_global()
        || spec.task.placement.max_replicas_per_node == 1
        || spec.automation.affinity.apart.contains(&spec.name)
        || service
            .endpoint
            .ports
            .iter()
            .any(|port| port.mode == PortMode::Host && port.published != 0)
}

/// Returns whether the spec asks for replicas on different nodes, and thus for separate copies of its volumes.
pub(crate) fn asks_for_copies(service: &Service) -> bool {
    let spec = &service.spec;
    forbids_meeting(service)
        || spec.task.placement.max_replicas_per_node > 0
        || !spec.task.placement.preferences.is_empty()
        || spec.automation.affinity.prefer_apart.contains(&spec.name)
}

/// Returns the name of a local volume if every replica would see the same files in it.
pub(crate) fn common_volume(mount: &Mount) -> Option<&String> {
    let MountSource::Volume {
        name: Some(name),
        driver,
        subpath,
        ..
    } = &mount.source
    else {
        return None;
    };
    let varies = |text: &String| text.contains("{{");
    (is_node_local(driver) && !varies(name) && !subpath.as_ref().is_some_and(varies)).then_some(name)
}

/// Returns a volume on whose node all the service's replicas run.
pub(crate) fn shared_volume<'a>(
    view: &StoreView,
    service: &Service,
    spec: &'a TaskSpec,
) -> Option<&'a String> {
    if max_tasks(service) <= 1 || asks_for_copies(service) {
        return None;
    }
    let mut shared = wanted_volumes(view, service, spec).into_iter().peekable();
    let first = *shared.peek()?;
    shared
        .all(|name| copies(view, service, name).len() <= 1)
        .then_some(first)
}

/// Returns the volumes that the replicas would share: those that they write to, and those that another service fills for them.
pub(crate) fn wanted_volumes<'a>(view: &StoreView, service: &Service, spec: &'a TaskSpec) -> Vec<&'a String> {
    let has_writer = |name: &String| {
        let others = sharers(view, service, &Slot::Replica(1), spec);
        let mut mounts = others
            .iter()
            .flat_map(|other| &other.service.spec.task.container.mounts);
        mounts.any(|mount| !mount.read_only && common_volume(mount) == Some(name))
    };
    let mounts = spec.container.mounts.iter();
    let names = mounts.filter_map(|mount| {
        let name = common_volume(mount)?;
        (!super::remote::is_remote(view, name) && (!mount.read_only || has_writer(name))).then_some(name)
    });
    names.collect()
}

/// Returns the nodes with a copy of the volume that one of the service's replicas has used.
pub(crate) fn copies<'a>(view: &'a StoreView, service: &Service, name: &String) -> Vec<&'a Node> {
    let recorded = service
        .volume_nodes
        .values()
        .filter(|found| found.volumes.contains(name));
    let recorded: BTreeSet<&NodeId> = recorded.map(|found| &found.node).collect();
    let is_used = |node: &Node| {
        recorded.contains(&node.id)
            || identity::record(node, name)
                .is_some_and(|record| record.writers.contains_key(&service.spec.name))
    };
    let nodes = view.nodes().map(AsRef::as_ref);
    nodes
        .filter(|node| is_used(node) && has(view, node, name) && super::successor(view, node, name).is_none())
        .collect()
}

/// Returns the node on which the other replicas have their shared volume, or are about to create it.
pub(super) fn location(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Option<DataLocation> {
    let name = shared_volume(view, service, spec)?;
    if let Some(node) = copies(view, service, name).first() {
        return Some(DataLocation::at(node, name.clone()));
    }
    // While a volume is added to a running service, its old tasks show nothing about the volume's place.
    let mounts_it = |task: &Task| {
        let revision = view.revision(&task.revision_key());
        revision.is_some_and(|revision| super::raw_names(&revision.task.container).any(|own| own == name))
    };
    let mut others = view
        .tasks_of_service(&service.id)
        .filter(|task| task.slot != *slot);
    let task = others.find(|task| is_live(task) && !task.is_unassigned() && mounts_it(task))?;
    let node = view.node(task.node.as_ref()?)?;
    Some(DataLocation {
        exists: has(view, node, name),
        ..DataLocation::at(node, name.clone())
    })
}

/// Describes how to merge the copy of a volume on node `from` into the one on `into`. All replicas then share that.
pub(crate) fn describe_joining(service: &Service, name: &str, from: &Node, into: &Node) -> String {
    let [from, into] = [from, into].map(Node::name);
    let service = &service.spec.name;
    format!(
        "to join the copies, stop the writers (shoal service scale {service}=0), add the files of node {from} to those of node \
         {into} (shoal volume --node {from} export {name} | shoal run --rm -i --node {into} -v {name}:/data IMAGE tar -C /data -x), \
         remove the other copy (shoal volume --node {from} rm {name}), and scale the service up again"
    )
}
