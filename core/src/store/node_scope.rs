//! The part of the store that a node may read with its node certificate: its standalone containers, their
//! tasks, the networks that they may join, and the networks of all tasks that run on the node.
//!
//! The managers answer such a node from a filtered view, so an object outside the scope is indistinguishable
//! from one that does not exist. `request::as_node` decides what the node may write.

use crate::{
    model::{Network, NetworkId, NodeId, STACK_LABEL, Service, Task},
    store::{Object, StoreView},
};
use std::{collections::BTreeSet, sync::Arc};

/// Returns a view with only the objects that `node` may read.
pub fn view(full: &StoreView, node: &NodeId) -> StoreView {
    let mut view = usable_view(full, node);
    let mut ids: BTreeSet<NetworkId> = task_networks(full, node).cloned().collect();
    ids.extend(view.networks().map(|network| network.id.clone()));
    for network in ids.iter().filter_map(|id| full.network(id)) {
        view.put(Object::Network(with_stack_label(full, network)));
    }
    view
}

/// Returns a view with only the objects that the writes of `node` may refer to.
pub(crate) fn usable_view(full: &StoreView, node: &NodeId) -> StoreView {
    let mut view = full.without_objects();
    if let Some(own) = full.node(node) {
        view.put(Object::Node(Arc::clone(own)));
    }
    for network in full.networks() {
        if has_network(full, node, network) {
            view.put(Object::Network(Arc::clone(network)));
        }
    }
    for container in full.containers_of_node(node) {
        view.put(Object::Service(Arc::clone(container)));
        for revision in full.revisions_of_service(&container.id) {
            view.put(Object::Revision(Arc::clone(revision)));
        }
        for task in full.tasks_of_service(&container.id) {
            view.put(Object::Task(Arc::clone(task)));
        }
    }
    view
}

/// Returns whether `node` may read an object, which may have been removed from `full` since.
pub fn contains(full: &StoreView, node: &NodeId, object: &Object) -> bool {
    match object {
        Object::Service(service) => is_container_of(service, node),
        Object::Revision(revision) => full
            .service(&revision.key.service)
            .is_some_and(|service| is_container_of(service, node)),
        // The last events of a task may be read after its container was removed. The node has then already
        // received the task as an assignment.
        Object::Task(task) => match full.service(&task.service) {
            Some(service) => is_container_of(service, node),
            None => task.node.as_ref() == Some(node) && !task.is_unassigned(),
        },
        Object::Network(network) => {
            has_network(full, node, network) || task_networks(full, node).any(|id| *id == network.id)
        }
        Object::Node(other) => other.id == *node,
        Object::Cluster(_)
        | Object::Stack(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_)
        | Object::HostCertificate(_)
        | Object::BackupStore(_)
        | Object::ClusterVolume(_)
        | Object::VolumeOperation(_) => false,
    }
}

/// Returns whether the task's spec was chosen or started by its node, and so must grant that node nothing.
/// Also true if the task's service is gone, since its origin is then unknown.
pub fn is_node_scoped(view: &StoreView, task: &Task) -> bool {
    let service = view.service(&task.service);
    service.is_none_or(|service| service.spec.own.as_ref().is_some_and(|own| own.node_scoped))
}

/// Returns whether `node` may see a network and attach its containers to it.
pub(crate) fn has_network(full: &StoreView, node: &NodeId, network: &Network) -> bool {
    if let Some(owner) = &network.spec.node {
        return owner == node;
    }
    // A bridge network of an earlier release has no owner. It belongs to the nodes whose containers use it.
    let is_in_use_here = || {
        let mut users = full.services_of_network(&network.id);
        network.spec.is_local() && network.stack.is_none() && users.any(|user| is_container_of(user, node))
    };
    network.spec.ingress || network.spec.attachable || is_in_use_here()
}

/// Returns the networks in which the unfinished tasks of `node` have addresses.
fn task_networks<'a>(full: &'a StoreView, node: &NodeId) -> impl Iterator<Item = &'a NetworkId> {
    let tasks = full.tasks_on_node(node);
    let unfinished = tasks.filter(|task| !task.status.state.is_terminal());
    unfinished.flat_map(|task| task.attachments.iter().map(|attachment| &attachment.network))
}

/// Returns the network with a label that names its stack, since a node cannot read the stack itself.
fn with_stack_label(full: &StoreView, network: &Arc<Network>) -> Arc<Network> {
    let mut network = Arc::clone(network);
    if let Some(stack) = network.stack.as_ref().and_then(|id| full.stack(id)) {
        let labels = &mut Arc::make_mut(&mut network).spec.labels;
        let label = labels.entry(STACK_LABEL.to_owned());
        label.or_insert_with(|| stack.spec.name.clone());
    }
    network
}

fn is_container_of(service: &Service, node: &NodeId) -> bool {
    service.spec.own.as_ref().is_some_and(|own| own.node == *node)
}
