//! A node's standalone containers and bridge networks, in a form that another cluster can import.
//!
//! A node that changes clusters exports them from the old one and imports them into the next. Their files stay
//! on the node, under the containers' ids. Whatever refers to the old cluster is dropped.

use crate::{
    model::{
        ENCRYPTED, Mode, Network, NetworkDriver, NetworkMode, NetworkSpec, NodeId, Placement, PortMode,
        RestartCondition, Service, ServiceId, ServiceSpec, Task, container_id,
    },
    plan::orchestrator::standalone::is_up,
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, node_scope, resolve},
};
use std::collections::BTreeMap;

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

    /// Returns whether every container that should run has started or failed in its current cluster.
    pub fn have_started(&self) -> bool {
        let mut due = self.containers.iter().filter(|container| container.should_run());
        due.all(|container| {
            let earlier_tasks = container.spec.own.as_ref().map_or(0, |own| own.earlier_tasks);
            container.task.as_ref().is_some_and(|task| {
                task.sequence > earlier_tasks && (task.status.has_run() || task.status.state.is_terminal())
            })
        })
    }

    /// Corrects an export that may be out of date. `local` has the ids of the containers that have files on
    /// the node, and whether each is running. Returns `None` if an import would lose any of those files.
    ///
    /// A container that has ended since the export is started again only if its restart policy always does so.
    pub fn reconcile(mut self, local: &BTreeMap<String, bool>) -> Option<Self> {
        let mut covered = 0;
        self.containers.retain_mut(|container| {
            let is_running = local.get(&container_id(&container.id)).copied();
            let restarts = container.spec.task.restart.condition == RestartCondition::Any;
            let starts = is_running.is_some_and(|runs| runs || (restarts && container.should_run()));
            container.spec.mode = Mode::Replicated {
                replicas: starts.into(),
            };
            if is_running.is_none() {
                container.task = None;
                return !container.spec.lifecycle.is_removed_at_end;
            }
            covered += usize::from(container.task.is_some());
            true
        });
        (covered == local.len()).then_some(self)
    }
}

impl ExportedContainer {
    fn should_run(&self) -> bool {
        self.spec.mode != Mode::Replicated { replicas: 0 }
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
