//! Network tables: the networks, services and endpoints that a node needs, in full or as a diff.
//!
//! Each endpoint has its own key, so adding or removing a task costs the same in a service of any size.
//! Tables are sent in the same message as the task assignments. A worker applies them before it stops a task
//! that they no longer list.

use crate::model::{
    Addresses, Attachment, HttpRoute, NetworkDriver, NetworkId, NodeId, PublicKey, PublishedPort, ServiceId,
    Slot, StackId, TaskId, Timestamp,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// The version of the tables' fields and of the rules that derive them. A diff applies only to tables of the same version.
/// A worker refuses a manager whose version is below the previous release's entry format.
pub const TABLES_VERSION: u32 = 19;
const _: () = assert!(TABLES_VERSION >= crate::store::format::PREVIOUS_RELEASE);

/// The full network tables of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTables {
    /// The address pools from which subnets are allocated by default.
    pub pools: Vec<IpNet>,
    /// UDP port of the unencrypted tunnel. `None` if the managers' version supports only the default port.
    #[serde(default)]
    pub data_path_port: Option<u16>,
    pub networks: BTreeMap<NetworkId, TableNetwork>,
    pub services: BTreeMap<ServiceId, TableService>,
    pub endpoints: BTreeMap<TaskId, TableEndpoint>,
    /// All reachable nodes, including this one.
    #[serde(default)]
    pub nodes: BTreeMap<NodeId, TableNode>,
    /// The addresses and names of tasks, healthy or not. The node's own tasks are included only if they have names.
    #[serde(default)]
    pub places: BTreeMap<TaskId, TablePlacement>,
}

/// The address and keys by which other nodes reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNode {
    pub address: IpAddr,
    /// `None` if the node does not take part in encrypted networks.
    #[serde(default)]
    pub key: Option<PublicKey>,
    /// The key that the node is about to rotate to.
    #[serde(default)]
    pub next_key: Option<PublicKey>,
    /// Whether the managers have marked the node as down or unknown.
    #[serde(default)]
    pub down: bool,
}

/// A task's node, addresses and names, listed from assignment until its container exits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePlacement {
    pub node: NodeId,
    /// One entry for each unencrypted network of the task.
    pub addresses: Vec<Addresses>,
    /// One entry for each encrypted network. Kept separate from `addresses`, so that a worker without
    /// encryption support never sends plaintext traffic to them.
    #[serde(default)]
    pub encrypted: Vec<Addresses>,
    /// Absent if the task is in `ingress` only, or its node is down.
    #[serde(default)]
    pub names: Option<TableNames>,
}

/// The DNS names of one task. They resolve before the task is healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNames {
    pub service: ServiceId,
    pub slot: Slot,
    /// The task's networks other than `ingress`.
    pub attachments: Vec<Attachment>,
    /// The container's short id, which is also the default host name.
    pub short_id: String,
    /// The configured host name, and the fully qualified one if there is a domain name.
    pub hostnames: Vec<String>,
    /// Whether the task is stopping. If so, its replacement takes over its names.
    pub stopping: bool,
    /// Whether the task's process runs and has not passed its first health check yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_health: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNetwork {
    pub name: String,
    pub v4: Option<Ipv4Net>,
    pub v6: Option<Ipv6Net>,
    /// Additional subnets.
    #[serde(default)]
    pub more: Vec<IpNet>,
    pub internal: bool,
    /// Whether this is the ingress network, whose members cannot reach each other.
    pub ingress: bool,
    /// Whether DNS responses include IPv6 addresses. True for tables stored without this field.
    #[serde(default = "yes")]
    pub ipv6_names: bool,
    /// Whether traffic between nodes is encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether members can reach only members on the same node.
    #[serde(default)]
    pub local: bool,
    /// Set for macvlan and ipvlan networks. The subnet fields above are then empty.
    #[serde(default)]
    pub wire: Option<TableUnderlay>,
    /// Whether traffic between members is blocked.
    #[serde(default)]
    pub isolated: bool,
    /// The addresses at which members reach their host.
    #[serde(default)]
    pub host_gateways: Vec<IpAddr>,
    /// The MTU of the members' interfaces. `None` uses the node's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
}

/// A macvlan or ipvlan network, which attaches containers directly to a host interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableUnderlay {
    pub driver: NetworkDriver,
    pub subnets: Vec<IpNet>,
    pub gateways: Vec<IpAddr>,
    pub options: BTreeMap<String, String>,
    /// Per-node overrides of `options`, by node id.
    pub node_options: BTreeMap<String, BTreeMap<String, String>>,
}

fn yes() -> bool {
    true
}

/// A service as its clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableService {
    pub name: String,
    pub networks: BTreeMap<NetworkId, TableServiceNetwork>,
    /// Published ports of both modes, with dynamic ports allocated.
    pub ports: Vec<PublishedPort>,
    /// The service's stack.
    #[serde(default)]
    pub stack: Option<StackId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<HttpRoute>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<TableCanary>,
    /// Whether this is a stack's service with one replica, whose name stands for that container as in Compose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish_from: Vec<crate::model::PortSource>,
}

/// How proxies treat a service's canary slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCanary {
    /// Their percentage of the requests. If unset, they are balanced like other tasks.
    pub weight: Option<u32>,
    /// Identifies the update. The count of their errors starts over when this changes.
    pub since: Timestamp,
}

/// A service's VIP and aliases in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableServiceNetwork {
    /// `None` if the name resolves to the addresses of all tasks.
    pub vip: Option<Addresses>,
    /// DNS names in addition to the service name.
    pub aliases: Vec<String>,
}

/// A reachable task: it is running and has passed its health check, if any. It may be draining.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableEndpoint {
    pub service: ServiceId,
    pub slot: Slot,
    pub node: NodeId,
    pub attachments: Vec<Attachment>,
    /// Attachments to macvlan and ipvlan networks, to which nodes route no traffic.
    #[serde(default)]
    pub on_wire: Vec<Attachment>,
    /// A draining endpoint keeps its connections but gets no new ones.
    pub draining: bool,
    /// The ports of the task's revision, if they differ from the service's current ports.
    #[serde(default)]
    pub ports: Option<Vec<PublishedPort>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved_ports: Vec<crate::routing::routes::MovedPort>,
}

/// A change to the network tables. With full assignments it lists everything, and the worker discards its old
/// tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablesDiff {
    /// `None` if unchanged.
    pub pools: Option<Vec<IpNet>>,
    /// Sent with `pools`, and ignored without them.
    #[serde(default)]
    pub data_path_port: Option<u16>,
    pub networks: BTreeMap<NetworkId, Option<TableNetwork>>,
    pub services: BTreeMap<ServiceId, Option<TableService>>,
    /// A `None` value removes the endpoint.
    pub endpoints: BTreeMap<TaskId, Option<TableEndpoint>>,
    #[serde(default)]
    pub nodes: BTreeMap<NodeId, Option<TableNode>>,
    #[serde(default)]
    pub places: BTreeMap<TaskId, Option<TablePlacement>>,
}

impl TablePlacement {
    /// Returns whether a node needs this entry. The task's own node needs only its DNS names.
    pub(super) fn is_for(&self, viewer: &NodeId) -> bool {
        self.node != *viewer || self.names.is_some()
    }
}

impl TablesDiff {
    /// Returns a diff that builds `tables` from empty tables.
    pub fn full(tables: NetworkTables) -> Self {
        Self {
            pools: Some(tables.pools),
            data_path_port: tables.data_path_port,
            networks: as_upserts(tables.networks),
            services: as_upserts(tables.services),
            endpoints: as_upserts(tables.endpoints),
            nodes: as_upserts(tables.nodes),
            places: as_upserts(tables.places),
        }
    }

    /// Extends this diff by a later one.
    pub fn merge(&mut self, later: Self) {
        if later.pools.is_some() {
            self.pools = later.pools;
            self.data_path_port = later.data_path_port;
        }
        self.networks.extend(later.networks);
        self.services.extend(later.services);
        self.endpoints.extend(later.endpoints);
        self.nodes.extend(later.nodes);
        self.places.extend(later.places);
    }

    pub fn is_empty(&self) -> bool {
        self.pools.is_none()
            && self.networks.is_empty()
            && self.services.is_empty()
            && self.endpoints.is_empty()
            && self.nodes.is_empty()
            && self.places.is_empty()
    }
}

impl NetworkTables {
    /// Applies a diff.
    pub fn apply(&mut self, diff: &TablesDiff) {
        if let Some(pools) = &diff.pools {
            self.pools.clone_from(pools);
            self.data_path_port = diff.data_path_port;
        }
        apply_changes(&mut self.networks, &diff.networks);
        apply_changes(&mut self.services, &diff.services);
        apply_changes(&mut self.endpoints, &diff.endpoints);
        apply_changes(&mut self.nodes, &diff.nodes);
        apply_changes(&mut self.places, &diff.places);
    }
}

fn as_upserts<K: Ord, V>(from: BTreeMap<K, V>) -> BTreeMap<K, Option<V>> {
    from.into_iter().map(|(key, value)| (key, Some(value))).collect()
}

fn apply_changes<K: Ord + Clone, V: Clone>(into: &mut BTreeMap<K, V>, from: &BTreeMap<K, Option<V>>) {
    for (key, value) in from {
        match value {
            Some(value) => into.insert(key.clone(), value.clone()),
            None => into.remove(key),
        };
    }
}
