//! A node's standalone containers and bridge networks, in a form that another cluster can import.
//!
//! A node that changes clusters exports them from the old one and imports them into the next. Their files stay
//! on the node, under the containers' ids. Whatever refers to the old cluster is dropped.

use crate::{
    model::{
        ENCRYPTED, Mode, Network, NetworkDriver, NetworkMode, NetworkSpec, NodeId, Placement, PortMode,
        Service, ServiceId, ServiceSpec, Task,
    },
    node_scope,
    orchestrator::standalone::is_up,
    rejection::{Rejection, RejectionCode},
    resolve,
    store::StoreView,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeContainers {
    pub networks: Vec<NetworkSpec>,
    pub containers: Vec<ExportedContainer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedContainer {
    /// The id from which the container's id is derived.
    pub id: ServiceId,
    /// Has one replica if the container should be started after the import.
    pub spec: ServiceSpec,
    /// The latest task on the node. A node keeps a container's files and log only while it has a task.
    pub task: Option<Task>,
}

impl NodeContainers {
    pub fn is_empty(&self) -> bool {
        self.networks.is_empty() && self.containers.is_empty()
    }
}

/// Returns the node's containers and networks. Fails if a container is in a macvlan or ipvlan network, which
/// belongs to the cluster.
pub fn export(view: &StoreView, node: &NodeId) -> Result<NodeContainers, Rejection> {
    let networks = view.networks().filter(|network| is_exported(view, node, network));
    let networks = networks.map(|network| {
        let mut spec = network.spec.clone();
        if spec.node.is_none() {
            spec.options.remove(ENCRYPTED);
        }
        spec
    });
    let containers = view.containers_of_node(node).map(|service| {
        let assigned = view
            .tasks_of_service(&service.id)
            .filter(|task| !task.is_unassigned());
        Ok(ExportedContainer {
            id: service.id.clone(),
            spec: exported_spec(view, node, service)?,
            task: assigned
                .max_by_key(|task| task.sequence)
                .map(|task| Task::clone(task)),
        })
    });
    Ok(NodeContainers {
        networks: networks.collect(),
        containers: containers.collect::<Result<_, Rejection>>()?,
    })
}

/// Returns whether the cluster has services, stacks, secrets or configs, none of which an export includes.
pub fn has_cluster_objects(view: &StoreView) -> bool {
    view.services().any(|service| service.spec.own.is_none())
        || view.stacks().next().is_some()
        || view.payloads().next().is_some()
}

fn is_exported(view: &StoreView, node: &NodeId, network: &Network) -> bool {
    let is_bridge = network.spec.driver == NetworkDriver::Bridge && network.stack.is_none();
    is_bridge && !network.status.removed && node_scope::has_network(view, node, network)
}

fn exported_spec(view: &StoreView, node: &NodeId, service: &Service) -> Result<ServiceSpec, Rejection> {
    let mut spec = service.spec.clone();
    spec.mode = Mode::Replicated {
        replicas: is_up(view, service).into(),
    };
    spec.task.placement = Placement::default();
    spec.task.container.payloads.clear();
    for port in &mut spec.ports {
        port.mode = PortMode::Host;
    }
    let had_networks = !spec.task.networks.is_empty();
    for mut used in std::mem::take(&mut spec.task.networks) {
        match resolve::network_on(view, node, &used.network) {
            Ok(network) if network.spec.ingress || is_exported(view, node, network) => {
                // The network gets a new id.
                used.network.clone_from(&network.spec.name);
            }
            Ok(network) if network.spec.driver.is_underlay() => {
                let message = format!("container {:?} is in a macvlan or ipvlan network", spec.name);
                return Err(Rejection::new(RejectionCode::Unsupported, message));
            }
            Ok(_) => continue,
            Err(_) => {}
        }
        spec.task.networks.push(used);
    }
    if had_networks && spec.task.networks.is_empty() {
        spec.task.container.network = NetworkMode::None;
    }
    Ok(spec)
}
