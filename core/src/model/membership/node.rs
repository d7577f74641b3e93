//! A node: a machine that belongs to the cluster.
//!
//! The operator writes the spec, the node reports the description, and the managers set the status.
//! Heartbeats are not replicated; only the resulting `NodeState` is.

use crate::model::{
    DataId, DataRecord, GenericResources, Labels, Meta, NodeCondition, NodeId, PublicKey, Resources,
    Timestamp, WallTime, reason_texts::UNPUBLISHED_PORT,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    /// Absent until the node's first session.
    pub description: Option<NodeDescription>,
    pub status: NodeStatus,
    /// Present while the node is a Raft member.
    pub manager: Option<ManagerStatus>,
    /// SHA-256 of the node's public key (its SubjectPublicKeyInfo), which authenticates the node after its
    /// certificate has expired. `None` until the node has connected to a manager whose version records keys.
    pub key_digest: Option<[u8; 32]>,
    /// The last `Trust::root_step` for which the node has stored its certificate and roots.
    #[serde(default)]
    pub root_step: u64,
}

impl Node {
    /// Returns the node's host name, or its id if it has not reported one.
    pub fn name(&self) -> &str {
        self.description
            .as_ref()
            .map_or(self.id.as_str(), |described| &described.hostname)
    }

    /// Returns whether the node accepts new tasks.
    pub fn is_active(&self) -> bool {
        (self.status.state, self.spec.availability) == (NodeState::Ready, Availability::Active)
            && !self.status.avoided
    }

    /// Returns the reason why the node cannot run containers in private user namespaces.
    pub fn user_namespace_obstacle(&self) -> Option<&str> {
        match self
            .description
            .as_ref()
            .and_then(|own| own.user_namespaces.as_ref())
        {
            Some(support) => support.obstacle.as_deref(),
            None => Some("its version of Shoal is too old"),
        }
    }

    /// Returns the conditions that the node reports. Those of a node that is not ready are outdated.
    pub fn conditions(&self) -> impl Iterator<Item = NodeCondition> {
        let current = if self.status.state == NodeState::Ready {
            self.description.as_ref()
        } else {
            None
        };
        current.into_iter().flat_map(|it| it.conditions.iter().copied())
    }

    /// Returns the names of the node's conditions, `recovering` if it is avoided without one, or an empty string.
    pub fn health(&self) -> String {
        let names = Vec::from_iter(self.conditions().map(NodeCondition::name));
        if names.is_empty() && self.status.avoided {
            "recovering".to_owned()
        } else {
            names.join(", ")
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    pub labels: Labels,
    pub role: Role,
    pub availability: Availability,
}

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    Worker,
    /// A manager is also a worker unless drained.
    Manager,
}

/// Whether a node accepts tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Availability {
    Active,
    /// Keeps its tasks but gets no new ones.
    Pause,
    /// Its tasks move elsewhere.
    Drain,
}

/// Maximum number of volume names that a node reports. Descriptions are replicated and must stay small.
pub const MAX_NODE_VOLUMES: usize = 500;

/// Maximum number of further volumes that a node reports by a hash of their name.
pub const MAX_UNLISTED_VOLUMES: usize = 10_000;

/// Maximum number of bind sources that a node reports, and maximum length of each. Descriptions are
/// replicated and must stay small.
pub const MAX_HOST_PATHS: usize = 500;
pub const MAX_HOST_PATH_BYTES: usize = 512;

/// The state of a bind source on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HostPath {
    Missing,
    /// Exists, and Shoal did not create it or it is on a network file system. It ties a task to this node only if it
    /// has a `DataRecord`.
    Present,
    /// A directory with a replica's data. It pins that replica to the node, like a named volume.
    Held,
    /// A compose project's data directory. It pins every task that binds it.
    Project,
}

/// The properties that a node reports when its session opens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    pub resources: Resources,
    /// Generic resources that the operator declared.
    pub generic: GenericResources,
    /// Fully qualified names of the node's CDI devices, sorted.
    pub devices: Vec<String>,
    /// The version of `shoald`, followed by `+` and its commit if that is known. See [`split_version`].
    pub engine_version: String,
    pub engine_labels: Labels,
    /// The address by which other nodes reach it, without a port; empty on a node that only listens locally.
    pub address: String,
    /// The host's own routes, which no network may overlap.
    pub routes: Vec<IpNet>,
    /// Host problems that affect container networking, with remedies.
    pub problems: Vec<NodeProblem>,
    /// The named volumes whose data is on the node's local disk: up to `MAX_NODE_VOLUMES`, beginning with those in use.
    pub volumes: BTreeSet<String>,
    /// The node's WireGuard keys; `None` if it does not take part in encrypted networks.
    pub encryption: Option<NodeEncryption>,
    /// Faulty data paths to other nodes, by node address.
    pub paths: BTreeMap<IpAddr, PathFault>,
    /// The newest entry format whose task specs the worker supports.
    pub model_version: u32,
    /// The state of the bind sources that service tasks use.
    pub host_paths: BTreeMap<String, HostPath>,
    /// The names of the volume plugins that the node can use.
    #[serde(default)]
    pub volume_drivers: BTreeSet<String>,
    /// The identities of the node's volumes and data folders, by name or path.
    #[serde(default)]
    pub data: BTreeMap<String, DataRecord>,
    /// The identities that the node has given up on request. The leader acts on them and does not store them.
    #[serde(default)]
    pub released_data: BTreeSet<DataId>,
    #[serde(default)]
    pub conditions: BTreeSet<NodeCondition>,
    /// While the disk is full, the service that has written much of it.
    #[serde(default)]
    pub filling_service: Option<crate::model::ServiceId>,
    /// Absent until the node has reported it.
    #[serde(default)]
    pub user_namespaces: Option<crate::model::UserNamespaceSupport>,
    /// While an upgrade is pending, since when the node has run this release. The leader sets it.
    #[serde(default)]
    pub upgraded_at: Option<Timestamp>,
    /// The [hashes](Self::hash_volume) of the local volumes that do not fit into `volumes`.
    #[serde(default)]
    pub unlisted_volumes: BTreeSet<u64>,
    /// The named volumes that belong to a plugin or mount a file system: up to `MAX_NODE_VOLUMES`.
    #[serde(default)]
    pub remote_volumes: BTreeSet<String>,
    /// The names of the volumes that the node has recently evicted from its trash, by their ids: up to `MAX_NODE_VOLUMES`.
    #[serde(default)]
    pub evicted_volumes: BTreeMap<String, String>,
    /// Whether the daemon has seen an upgrade being finalised, and `data` has the anonymous volumes that its tasks had written to.
    #[serde(default)]
    pub has_adopted_volumes: bool,
}

impl NodeDescription {
    /// Returns the number that stands for a volume in `unlisted_volumes`.
    pub fn hash_volume(name: &str) -> u64 {
        let digest = Sha256::digest(name);
        digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

/// A fault on the data path from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PathFault {
    /// No packets arrive.
    Blocked,
    /// Some packets are lost.
    Lossy,
    /// Latency is high.
    Slow,
}

/// A node's end of the encrypted mesh between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeEncryption {
    pub key: PublicKey,
    /// The key that the node is about to rotate to.
    pub next_key: Option<PublicKey>,
    /// Whether the node runs Shoal's userspace WireGuard because its kernel has none.
    pub userspace: bool,
}

/// Splits the version of a program into its release and its commit, which may be empty.
pub fn split_version(version: &str) -> (&str, &str) {
    version.split_once('+').unwrap_or((version, ""))
}

/// Returns the host part of `host[:port]`, in the form in which nodes report their address.
pub fn host_of(address: &str) -> &str {
    let bare = address.parse::<IpAddr>().is_ok();
    let host = match address.rsplit_once(':') {
        Some((host, _)) if !bare => host,
        _ => address,
    };
    host.trim_start_matches('[').trim_end_matches(']')
}

/// A problem on a node that needs an operator's attention.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeProblem {
    pub what: String,
    /// The command or setting that would fix it.
    pub remedy: String,
    #[serde(default)]
    pub kind: Option<NodeProblemKind>,
    /// The condition that this problem describes.
    #[serde(default)]
    pub condition: Option<NodeCondition>,
    /// The port that the node cannot bind. Only its address, number and protocol are set.
    #[serde(default)]
    pub port: Option<crate::model::PublishedPort>,
    /// The address of the node whose path has the problem.
    #[serde(default)]
    pub peer: Option<IpAddr>,
    /// Whether the failure of that node would explain the problem too.
    #[serde(default)]
    pub peer_may_be_dead: bool,
}

/// The problems of a node that are treated differently from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeProblemKind {
    /// The node cannot bind a published port.
    UnpublishedPort,
    /// Another node is far away, which an operator cannot repair.
    DistantPeer,
    /// Traffic arrives, but not as well as it could.
    DegradedTraffic,
    /// The host has turned IPv6 off, which operators do on purpose.
    NoIpv6,
    /// The host lacks a cgroup controller, which matters only to the services with such a limit.
    NoMemoryLimits,
    NoCpuLimits,
    NoProcessLimits,
}

impl NodeProblemKind {
    /// Returns whether this is a property of the host, which by itself needs no attention.
    pub fn is_remark(self) -> bool {
        !matches!(self, Self::UnpublishedPort | Self::DegradedTraffic)
    }
}

impl NodeProblem {
    /// Creates the problem of a published port that the node cannot bind. `reason` starts with the port, as in
    /// `8080/tcp` or `127.0.0.1:8080/tcp`.
    pub fn unpublished_port(
        address: Option<IpAddr>,
        number: u16,
        protocol: crate::model::Protocol,
        reason: &str,
    ) -> Self {
        Self {
            what: format!("{UNPUBLISHED_PORT}{reason}"),
            remedy: "stop the program that holds the port, or publish another port".to_owned(),
            kind: Some(NodeProblemKind::UnpublishedPort),
            port: Some(crate::model::PublishedPort {
                target: 0,
                published: number,
                published_last: 0,
                protocol,
                mode: crate::model::PortMode::Ingress,
                host_ip: address,
            }),
            ..Self::default()
        }
    }

    /// Returns why the node cannot bind `port`, if that is the problem.
    pub fn about_port(&self, port: &crate::model::PublishedPort) -> Option<&str> {
        let key = |port: &crate::model::PublishedPort| (port.host_ip, port.published, port.protocol);
        let is_about = self.port.as_ref().map(key) == Some(key(port));
        is_about.then(|| self.what.trim_start_matches(UNPUBLISHED_PORT))
    }
}

/// Operating system and architecture, with OCI names (`linux`, `amd64`).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Platform {
    pub os: String,
    pub arch: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub state: NodeState,
    /// Why the node is not ready; empty if it is.
    pub message: String,
    pub since: WallTime,
    /// `since` in cluster time.
    pub at: Timestamp,
    /// Whether a lasting condition keeps tasks away from the node. See `node_health`.
    #[serde(default)]
    pub avoided: bool,
    /// Whether its eviction is postponed, because the managers have moved to new addresses.
    #[serde(default)]
    pub awaits_managers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// Never connected, or silent while evictions are paused. Keeps its tasks but gets no new ones.
    Unknown,
    Ready,
    /// Missed three heartbeats, or announced its shutdown.
    Down,
}

/// A manager's Raft membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Generated once per data directory and never reused.
    pub raft_id: u64,
    /// `host:port` of its manager listener.
    pub address: String,
    /// The newest entry format that the manager can read (`ENTRY_VERSION`), or 0 if it has not reported one.
    pub entry_version: u32,
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn host_of_strips_port_and_brackets() {
        for (address, expect) in [
            ("10.0.0.1:2377", "10.0.0.1"),
            ("10.0.0.1", "10.0.0.1"),
            ("[fd00::1]:2377", "fd00::1"),
            ("fd00::1", "fd00::1"),
            ("one.example:99", "one.example"),
        ] {
            assert_eq!(host_of(address), expect);
        }
    }
}
