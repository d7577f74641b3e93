//! Decides which networks, services and endpoints each node receives (its scope), and builds their entries in
//! the node's network tables.
//!
//! A node receives the networks of its tasks with all their services and endpoints, and all services with
//! ingress ports or routes. Members of `ingress` cannot reach each other, so a task in that network adds nothing to the
//! scope.

use super::{
    assignment::is_assigned,
    names::{TaskContext, table_names},
    tables::{
        NetworkTables, TableEndpoint, TableNetwork, TableNode, TablePlacement, TableService,
        TableServiceNetwork, TableUnderlay,
    },
    task_change::TaskEntries,
};
use crate::{
    model::{
        Attachment, DesiredState, INGRESS, Network, NetworkId, Node, NodeId, NodeState, PortMode,
        PublishedPort, Service, ServiceId, Task, TaskId, TaskState,
    },
    plan::{allocator::gateways, canary},
    routing::routes,
    store::{AddressHolder, StoreView},
};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the full network tables of a node.
pub fn tables_for(view: &StoreView, node: &NodeId) -> NetworkTables {
    let scope = ScopeTracker::of(view, node).scope();
    let networks = view.networks().filter(|network| scope.has_network(network));
    let services = scope.services(view);
    let mut endpoints = BTreeMap::new();
    let mut places = BTreeMap::new();
    for task in scope
        .endpoints(view, node)
        .into_iter()
        .filter_map(|id| view.task(id))
    {
        let entries = TaskEntries::of(view, TaskContext::of(view, task));
        let (endpoint, placement) = entries.seen_by(node);
        endpoints.extend(endpoint.map(|endpoint| (task.id.clone(), endpoint.into_owned())));
        places.extend(placement.map(|placement| (task.id.clone(), placement.into_owned())));
    }
    NetworkTables {
        pools: pools(view),
        data_path_port: data_path_port(view),
        networks: networks
            .map(|network| (network.id.clone(), table_network(network)))
            .collect(),
        services: services
            .into_iter()
            .filter_map(|id| Some((id.clone(), table_service(view.service(id)?))))
            .collect(),
        endpoints,
        nodes: view
            .nodes()
            .filter_map(|node| Some((node.id.clone(), table_node(node)?)))
            .collect(),
        places,
    }
}

pub(super) fn pools(view: &StoreView) -> Vec<IpNet> {
    view.cluster()
        .map_or_else(Vec::new, |cluster| cluster.spec.pools.iter().collect())
}

pub(super) fn data_path_port(view: &StoreView) -> Option<u16> {
    view.cluster().map(|cluster| cluster.spec.data_path_port)
}

pub(super) fn table_network(network: &Network) -> TableNetwork {
    let spec = &network.spec;
    let underlay = spec.driver.is_underlay().then(|| TableUnderlay {
        driver: spec.driver,
        subnets: network.status.ranges().collect(),
        gateways: gateways(network),
        options: spec.options.clone(),
        node_options: spec.node_options.clone(),
    });
    let is_overlay = underlay.is_none();
    TableNetwork {
        wire: underlay,
        name: network.spec.name.clone(),
        v4: if is_overlay { network.status.v4 } else { None },
        v6: if is_overlay { network.status.v6 } else { None },
        more: if is_overlay {
            network.status.more.clone()
        } else {
            Vec::new()
        },
        internal: network.spec.internal,
        ingress: network.spec.ingress,
        ipv6_names: network.spec.without_ipv4 || network.spec.ipv6_names.unwrap_or(true),
        encrypted: network.spec.is_encrypted(),
        // A stack's bridge network still spans nodes: Compose files written for one host often say `driver:
        // bridge`, yet a stack's services are spread over all nodes.
        local: network.spec.is_local() && network.stack.is_none(),
        isolated: spec.is_isolated(),
        mtu: spec.mtu(),
        host_gateways: if spec.host_gateways && is_overlay && !spec.internal {
            gateways(network)
        } else {
            Vec::new()
        },
    }
}

pub(super) fn table_service(service: &Service) -> TableService {
    let mut networks: BTreeMap<NetworkId, TableServiceNetwork> = BTreeMap::new();
    for used in &service.endpoint.networks {
        let entry = networks.entry(used.network.clone()).or_default();
        entry.aliases.clone_from(&used.aliases);
    }
    for vip in &service.endpoint.vips {
        networks.entry(vip.network.clone()).or_default().vip = Some(vip.addresses);
    }
    TableService {
        name: service.spec.name.clone(),
        networks,
        ports: service.endpoint.ports.clone(),
        stack: service.stack.clone(),
        routes: routes::of_service(service).to_vec(),
        publish_from: service.spec.routing.publish_from.clone(),
        canary: canary::table_entry(service),
        single: service.stack.is_some()
            && service.spec.mode == (crate::model::Mode::Replicated { replicas: 1 }),
    }
}

/// Returns the node's table entry, or `None` if it has no address that other nodes can reach.
pub(super) fn table_node(node: &Node) -> Option<TableNode> {
    let described = node.description.as_ref()?;
    Some(TableNode {
        address: described.address.parse().ok()?,
        key: described.encryption.map(|encryption| encryption.key),
        next_key: described.encryption.and_then(|encryption| encryption.next_key),
        // Count `Unknown` as down too: nodes that miss their heartbeats together are `Unknown` for a minute
        // before they are `Down`.
        down: node.status.state != NodeState::Ready,
    })
}

pub(super) fn is_up(node: &Node) -> bool {
    node.status.state != NodeState::Down
}

/// Returns the node that a task is assigned to.
pub(super) fn task_node<'a>(view: &'a StoreView, task: &Task) -> Option<&'a Node> {
    view.node(task.node.as_ref()?).map(AsRef::as_ref)
}

/// Returns the entry with a task's node, addresses and DNS names.
pub(super) fn table_placement(view: &StoreView, context: TaskContext<'_>) -> Option<TablePlacement> {
    let task = context.task;
    let has_addresses = needs_networks(task) && !task.attachments.is_empty();
    if !has_addresses {
        return None;
    }
    let node = task.node.clone()?;
    let names = table_names(view, context);
    // The current view is valid for an earlier state of the task too: a network's encryption setting never
    // changes.
    let is_encrypted = |attachment: &&Attachment| {
        let network = view.network(&attachment.network);
        network.is_some_and(|network| network.spec.is_encrypted())
    };
    let overlay = task
        .attachments
        .iter()
        .filter(|attachment| !is_underlay(view, attachment) && !is_node_owned(view, attachment));
    let (encrypted, plain): (Vec<_>, Vec<_>) = overlay.partition(is_encrypted);
    let addresses = |attachments: Vec<&Attachment>| {
        attachments
            .into_iter()
            .map(|attachment| attachment.addresses)
            .collect()
    };
    Some(TablePlacement {
        node,
        names,
        addresses: addresses(plain),
        encrypted: addresses(encrypted),
    })
}

/// Returns whether the attachment is to a node's own network. Other nodes must not route its addresses, which
/// they may use themselves.
fn is_node_owned(view: &StoreView, attachment: &Attachment) -> bool {
    let network = view.network(&attachment.network);
    network.is_some_and(|network| network.spec.node.is_some())
}

/// Returns whether the attachment is to a macvlan or ipvlan network.
fn is_underlay(view: &StoreView, attachment: &Attachment) -> bool {
    let network = view.network(&attachment.network);
    network.is_some_and(|network| network.spec.driver.is_underlay())
}

/// Returns the task's endpoint, or `None` unless it is running and healthy. `service` must be from the same
/// point in the store's history as `task`.
pub(super) fn table_endpoint(
    view: &StoreView,
    task: &Task,
    service: Option<&Service>,
) -> Option<TableEndpoint> {
    let node = task.node.clone()?;
    let runs = task.status.state == TaskState::Running && !task.attachments.is_empty();
    let (on_wire, attachments) = task
        .attachments
        .iter()
        .cloned()
        .partition(|attachment| is_underlay(view, attachment));
    runs.then(|| TableEndpoint {
        service: task.service.clone(),
        slot: task.slot.clone(),
        node,
        attachments,
        on_wire,
        draining: task.requested_state() >= DesiredState::Shutdown,
        ports: revision_ports(view, task, service),
        moved_ports: service
            .filter(|it| it.revision != task.revision)
            .map(routes::moved_ports)
            .unwrap_or_default(),
    })
}

/// Returns the ports of the task's revision if an update has since changed the service's ports.
fn revision_ports(view: &StoreView, task: &Task, service: Option<&Service>) -> Option<Vec<PublishedPort>> {
    let service = service.filter(|service| service.revision != task.revision)?;
    let revision = view.revision(&task.revision_key())?;
    (revision.ports != service.endpoint.ports).then(|| revision.ports.clone())
}

/// Returns whether the service has an ingress port or a route, which every node serves.
pub(super) fn is_published(service: &Service) -> bool {
    let mut ports = service.endpoint.ports.iter();
    ports.any(|port| port.mode == PortMode::Ingress) || !service.spec.routing.routes.is_empty()
}

/// Reference counts of the networks and services that a node's tasks use.
#[derive(Debug, Default)]
pub(super) struct ScopeTracker {
    tasks: BTreeMap<TaskId, (ServiceId, Vec<NetworkId>)>,
    networks: BTreeMap<NetworkId, usize>,
    services: BTreeMap<ServiceId, usize>,
}

/// The networks and services that a node needs at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// The networks of the node's tasks, except `ingress`.
    pub(super) networks: BTreeSet<NetworkId>,
    /// The services of the node's own tasks.
    pub(super) services: BTreeSet<ServiceId>,
}

impl ScopeTracker {
    pub(super) fn of(view: &StoreView, node: &NodeId) -> Self {
        let mut tracker = Self::default();
        for task in view.tasks_on_node(node) {
            tracker.update_task(view, node, &task.id);
        }
        tracker
    }

    /// Updates the counts after a task was assigned, finished or was removed.
    pub(super) fn update_task(&mut self, view: &StoreView, node: &NodeId, id: &TaskId) {
        if let Some((service, networks)) = self.tasks.remove(id) {
            decrement(&mut self.services, &service);
            networks
                .iter()
                .for_each(|network| decrement(&mut self.networks, network));
        }
        if let Some(task) = view.task(id) {
            self.add(view, node, task);
        }
    }

    /// Counts a task that is not counted yet, if it needs networks on the node.
    pub(super) fn add(&mut self, view: &StoreView, node: &NodeId, task: &Task) {
        if task.node.as_ref() != Some(node) || !needs_networks(task) {
            return;
        }
        let ingress = view.network_by_name(INGRESS).map(|network| &network.id);
        let networks = task.attachments.iter().map(|attachment| &attachment.network);
        let networks: Vec<_> = networks.filter(|id| Some(*id) != ingress).cloned().collect();
        for network in &networks {
            *self.networks.entry(network.clone()).or_default() += 1;
        }
        *self.services.entry(task.service.clone()).or_default() += 1;
        self.tasks
            .insert(task.id.clone(), (task.service.clone(), networks));
    }

    pub(super) fn scope(&self) -> Scope {
        Scope {
            networks: self.networks.keys().cloned().collect(),
            services: self.services.keys().cloned().collect(),
        }
    }
}

/// Returns whether the task is assigned and has not finished.
fn needs_networks(task: &Task) -> bool {
    is_assigned(task) && !task.status.state.is_terminal()
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl Scope {
    pub(super) fn has_network(&self, network: &Network) -> bool {
        network.spec.ingress || self.networks.contains(&network.id)
    }

    pub(super) fn has_service(&self, service: &Service) -> bool {
        let mut networks = service.endpoint.networks.iter();
        is_published(service)
            || self.services.contains(&service.id)
            || networks.any(|used| self.networks.contains(&used.network))
    }

    /// Returns whether the node needs the task's endpoint. `service` is the task's service, if it still
    /// exists.
    pub(super) fn has_endpoint(&self, node: &NodeId, task: &Task, service: Option<&Service>) -> bool {
        let mut attachments = task.attachments.iter();
        task.node.as_ref() == Some(node)
            || service.is_some_and(is_published)
            || attachments.any(|attachment| self.networks.contains(&attachment.network))
    }

    fn services<'a>(&'a self, view: &'a StoreView) -> BTreeSet<&'a ServiceId> {
        let in_networks = self
            .networks
            .iter()
            .flat_map(|network| view.services_of_network(network));
        let mut services: BTreeSet<_> = in_networks.map(|service| &service.id).collect();
        services.extend(&self.services);
        services.extend(published(view));
        services
    }

    fn endpoints<'a>(&'a self, view: &'a StoreView, node: &NodeId) -> BTreeSet<&'a TaskId> {
        let in_networks = self.networks.iter().flat_map(|network| tasks_in(view, network));
        let mut tasks: BTreeSet<_> = in_networks.collect();
        tasks.extend(view.tasks_on_node(node).map(|task| &task.id));
        for service in published(view) {
            tasks.extend(view.tasks_of_service(service).map(|task| &task.id));
        }
        tasks
    }
}

pub(super) fn tasks_in<'a>(view: &'a StoreView, network: &NetworkId) -> impl Iterator<Item = &'a TaskId> {
    view.holders(network).filter_map(|(_, holder)| match holder {
        AddressHolder::Task(task) => Some(task),
        AddressHolder::Service(_) => None,
    })
}

fn published(view: &StoreView) -> impl Iterator<Item = &ServiceId> {
    let services = view.publishing_services().into_iter();
    services
        .filter(|id| view.service(id).is_some_and(|service| is_published(service)))
        .chain(view.routed_services().map(|service| &service.id))
}
