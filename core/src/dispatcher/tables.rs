//! Network tables: what a node must know of networks, services and endpoints, complete or as a diff.
//!
//! One key an endpoint, so that a task that comes or goes costs the same in a service of any size. They travel with
//! the assignments of the same position, and a worker has them in force before it stops a task that has left them.

use crate::model::{
    Addresses, Attachment, NetworkDriver, NetworkId, NodeId, PublicKey, PublishedPort, ServiceId, Slot,
    StackId, TaskId,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// What a node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTables {
    /// Where networks' ranges are from, unless a user asked for another.
    pub pools: Vec<IpNet>,
    /// UDP port of the plain tunnel. Absent where the managers are of a version that has only the default port.
    #[serde(default)]
    pub data_path_port: Option<u16>,
    pub networks: BTreeMap<NetworkId, TableNetwork>,
    pub services: BTreeMap<ServiceId, TableService>,
    pub endpoints: BTreeMap<TaskId, TableEndpoint>,
    /// Every node that others can reach, itself included.
    #[serde(default)]
    pub nodes: BTreeMap<NodeId, TableNode>,
    /// The addresses and names of tasks, healthy or not. The node's own tasks are included only if they have names.
    #[serde(default)]
    pub places: BTreeMap<TaskId, TablePlace>,
}

/// How a node is reached by others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNode {
    pub address: IpAddr,
    /// Absent where it takes no part in encrypted networks.
    #[serde(default)]
    pub key: Option<PublicKey>,
    /// The one that it is about to use instead.
    #[serde(default)]
    pub next_key: Option<PublicKey>,
    /// Whether the managers have marked it as down or silent.
    #[serde(default)]
    pub down: bool,
}

/// A task's addresses from its assignment until its container has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePlace {
    pub node: NodeId,
    /// One for each network that it is in and that is not encrypted.
    pub addresses: Vec<Addresses>,
    /// One for each encrypted network: a worker that does not know of them must not send there in plain.
    #[serde(default)]
    pub encrypted: Vec<Addresses>,
    /// Absent if the task is in `ingress` only, or the manager is of an earlier release.
    #[serde(default)]
    pub names: Option<TableNames>,
}

/// The DNS names of one task. They resolve before the task is healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNames {
    pub service: ServiceId,
    pub slot: Slot,
    /// Its networks other than `ingress`.
    pub attachments: Vec<Attachment>,
    /// Its container's short id, which is also the default host name.
    pub short_id: String,
    /// The configured host name, and the fully qualified one if there is a domain name.
    pub hostnames: Vec<String>,
    /// A task that shall stop yields its names to its successor.
    pub stopping: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNetwork {
    pub name: String,
    pub v4: Option<Ipv4Net>,
    pub v6: Option<Ipv6Net>,
    /// Further ranges.
    #[serde(default)]
    pub more: Vec<IpNet>,
    pub internal: bool,
    /// Its members do not reach each other.
    pub ingress: bool,
    /// Names are answered with IPv6 addresses too; so they are where a table was stored without this field.
    #[serde(default = "yes")]
    pub ipv6_names: bool,
    /// What members send to other nodes is encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// Members reach only those on their own node.
    #[serde(default)]
    pub local: bool,
    /// Members are on a link of their host. Then the network has no ranges above: a worker that does not know of this must not
    /// take over what is the hosts' own subnet.
    #[serde(default)]
    pub wire: Option<TableWire>,
}

/// A network on links of the hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableWire {
    pub driver: NetworkDriver,
    pub subnets: Vec<IpNet>,
    pub gateways: Vec<IpAddr>,
    pub options: BTreeMap<String, String>,
    /// By the id of the node on which they take the place of the others.
    pub node_options: BTreeMap<String, BTreeMap<String, String>>,
}

fn yes() -> bool {
    true
}

/// A service as its clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableService {
    pub name: String,
    pub networks: BTreeMap<NetworkId, TableUse>,
    /// Published ones, every number chosen, of both modes.
    pub ports: Vec<PublishedPort>,
    /// The stack that it belongs to.
    #[serde(default)]
    pub stack: Option<StackId>,
}

/// A service in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableUse {
    /// Absent where the name stands for the addresses of all tasks.
    pub vip: Option<Addresses>,
    /// Beside the service's own name.
    pub aliases: Vec<String>,
}

/// A task that can be reached: it runs, is healthy as far as that is checked, and shall go on or is on its way out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableEndpoint {
    pub service: ServiceId,
    pub slot: Slot,
    pub node: NodeId,
    pub attachments: Vec<Attachment>,
    /// Those on links of the hosts: no node leads anybody there.
    #[serde(default)]
    pub on_wire: Vec<Attachment>,
    /// Gets no new connections and keeps those that it has.
    pub draining: bool,
    /// Where they are not the service's, of which the task knows nothing: those of its own revision.
    #[serde(default)]
    pub ports: Option<Vec<PublishedPort>>,
}

/// A change of tables. With the full assignments: everything, to a worker that forgets what it had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablesDiff {
    /// Absent where they did not change.
    pub pools: Option<Vec<IpNet>>,
    /// Sent with `pools`, and ignored without them.
    #[serde(default)]
    pub data_path_port: Option<u16>,
    pub networks: BTreeMap<NetworkId, Option<TableNetwork>>,
    pub services: BTreeMap<ServiceId, Option<TableService>>,
    /// Absent ones have left.
    pub endpoints: BTreeMap<TaskId, Option<TableEndpoint>>,
    #[serde(default)]
    pub nodes: BTreeMap<NodeId, Option<TableNode>>,
    #[serde(default)]
    pub places: BTreeMap<TaskId, Option<TablePlace>>,
}

impl TablesDiff {
    /// Everything, for a worker that has nothing.
    pub fn full(tables: NetworkTables) -> Self {
        Self {
            pools: Some(tables.pools),
            data_path_port: tables.data_path_port,
            networks: all(tables.networks),
            services: all(tables.services),
            endpoints: all(tables.endpoints),
            nodes: all(tables.nodes),
            places: all(tables.places),
        }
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
    /// Carries out a diff.
    pub fn apply(&mut self, diff: &TablesDiff) {
        if let Some(pools) = &diff.pools {
            self.pools.clone_from(pools);
            self.data_path_port = diff.data_path_port;
        }
        put_all(&mut self.networks, &diff.networks);
        put_all(&mut self.services, &diff.services);
        put_all(&mut self.endpoints, &diff.endpoints);
        put_all(&mut self.nodes, &diff.nodes);
        put_all(&mut self.places, &diff.places);
    }
}

fn all<K: Ord, V>(from: BTreeMap<K, V>) -> BTreeMap<K, Option<V>> {
    from.into_iter().map(|(key, value)| (key, Some(value))).collect()
}

fn put_all<K: Ord + Clone, V: Clone>(into: &mut BTreeMap<K, V>, from: &BTreeMap<K, Option<V>>) {
    for (key, value) in from {
        match value {
            Some(value) => into.insert(key.clone(), value.clone()),
            None => into.remove(key),
        };
    }
}
