//! Converts a cluster in place between an ordinary and an implicit one, so that `swarm init` and `swarm leave`
//! do not interrupt the standalone containers of its only manager.
//!
//! The implicit label is set last. A conversion that was interrupted can therefore be repeated.

use super::{
    ClusterKind, ContainerChange, Response, cluster, container, network, node, payload, service,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Availability, ClusterSpec, Network, NetworkDriver, Node, NodeId, NodeSpec, Role},
    request::rejection::{Rejection, RejectionCode},
    store::{ObjectKey, resolve::ContainerScope},
};

/// Maximum objects that one step removes or changes. Keeps a step far below the size limits of an entry.
const STEP_OBJECTS: usize = 100;

pub(super) fn convert(tx: &mut Transaction<'_>, node: &NodeId, to: &ClusterKind) -> PlanResult<Response> {
    let is_other_manager = |other: &Node| other.id != *node && other.manager.is_some();
    if tx.view.nodes().any(|other| is_other_manager(other)) {
        return Err(Rejection::new(
            RejectionCode::InUse,
            "the cluster has other managers",
        ));
    }
    match to {
        ClusterKind::Implicit => dissolve(tx, node)?,
        ClusterKind::Ordinary { spec, availability } => set_settings(tx, node, spec, *availability)?,
    }
    Ok(Response::Done)
}

/// Takes the first step that has something to do. Later steps rely on the earlier ones being complete.
fn dissolve(tx: &mut Transaction<'_>, node: &NodeId) -> PlanResult<()> {
    let view = tx.base();
    if let Some(other) = view.nodes().find(|other| other.id != *node) {
        return node::remove(tx, other.id.as_str(), true).map(drop);
    }
    let services = view.services().filter(|service| service.spec.own.is_none());
    for service in services.take(STEP_OBJECTS) {
        service::delete(tx, service);
    }
    if tx.is_empty() {
        detach_containers(tx, node)?;
    }
    if tx.is_empty() {
        remove_unused(tx);
    }
    if tx.is_empty() {
        for role in [Role::Worker, Role::Manager] {
            cluster::rotate_join_token(tx, role)?;
        }
        let spec = ClusterSpec {
            // The containers keep running, and an upgraded cluster may be unable to store a limit.
            default_pids_limit: view.default_pids_limit(),
            ..ClusterSpec::implicit()
        };
        set_settings(tx, node, &spec, Availability::Active)?;
    }
    Ok(())
}

/// Takes one of the cluster's networks, or else all secrets and configs, from each container that has any.
fn detach_containers(tx: &mut Transaction<'_>, node: &NodeId) -> PlanResult<()> {
    let view = tx.base();
    let attached = view.containers_of_node(node).filter_map(|service| {
        let mut joined = service
            .endpoint
            .networks
            .iter()
            .filter_map(|used| view.network(&used.network));
        let network = joined.find(|network| is_removed(network));
        (network.is_some() || !service.payloads.is_empty()).then_some((service, network))
    });
    for (service, network) in attached.take(STEP_OBJECTS) {
        if let Some(network) = network {
            let change = ContainerChange::Disconnect(network.id.to_string());
            container::change(tx, (&ContainerScope::Cluster, service.id.as_str()), &change)?;
        } else {
            let mut spec = service.spec.clone();
            spec.task.container.payloads.clear();
            container::update_spec(tx, service, spec)?;
        }
    }
    Ok(())
}

fn remove_unused(tx: &mut Transaction<'_>) {
    let view = tx.base();
    let networks = view
        .networks()
        .filter(|network| is_removed(network) && !network.status.removed);
    for network in networks.take(STEP_OBJECTS) {
        network::delete(tx, network);
    }
    for payload in view.payloads().take(STEP_OBJECTS) {
        payload::delete(tx, payload);
    }
    for stack in view.stacks().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::Stack(stack.id.clone()));
    }
    for user in view.users().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::User(user.name.clone()));
    }
    for it in view.certificates().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::HostCertificate(it.host.clone()));
    }
    for it in view.backup_stores().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::BackupStore(it.name.clone()));
    }
    for it in view.cluster_volumes().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::ClusterVolume(it.name.clone()));
    }
    for it in view.volume_operations().take(STEP_OBJECTS) {
        tx.delete(ObjectKey::VolumeOperation(it.id.clone()));
    }
}

/// Returns whether the network goes with the cluster. In Docker, the other kinds belong to the node.
fn is_removed(network: &Network) -> bool {
    !network.spec.ingress && (network.spec.driver == NetworkDriver::Overlay || network.stack.is_some())
}

/// Replaces the settings of the cluster and its node, except those that are fixed at creation.
fn set_settings(
    tx: &mut Transaction<'_>,
    node: &NodeId,
    spec: &ClusterSpec,
    availability: Availability,
) -> PlanResult<()> {
    let Some(current) = tx.view.cluster().cloned() else {
        return Err(Rejection::new(RejectionCode::NotFound, "there is no cluster yet"));
    };
    let spec = ClusterSpec {
        pools: current.spec.pools.clone(),
        data_path_port: current.spec.data_path_port,
        ..spec.clone()
    };
    cluster::update(tx, current.meta.version, &spec)?;
    let node = node::get(&tx.view, node)?;
    tx.put(Node {
        spec: NodeSpec {
            labels: Default::default(),
            role: Role::Manager,
            availability,
        },
        ..node
    });
    Ok(())
}
