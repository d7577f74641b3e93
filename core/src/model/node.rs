//! A node: a machine that belongs to the cluster.
//!
//! The spec is the operator's, the description is what the node last said of itself, the status is the
//! managers' judgement. Liveness itself is not replicated: only its verdict (`NodeState`) is.

use super::{GenericResources, Labels, Meta, NodeId, PublicKey, Resources, Timestamp, WallTime};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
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
    /// SHA-256 of the node's public key (its SubjectPublicKeyInfo): proves who it is when its certificate has expired.
    /// Absent until a manager that records it has seen the key.
    pub key_digest: Option<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    pub labels: Labels,
    pub role: Role,
    pub availability: Availability,
}

/// What a node may do in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    Worker,
    /// A manager is also a worker unless drained.
    Manager,
}

/// May the node take tasks?
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Availability {
    Active,
    /// Keeps what it runs, takes nothing new.
    Pause,
    /// Its tasks move elsewhere.
    Drain,
}

/// Names of volumes that a node tells. Its description is replicated, so that it must stay small.
pub const MAX_NODE_VOLUMES: usize = 500;

/// Bind sources that a node reports, and the length of each. Descriptions are replicated and must stay small.
pub const MAX_HOST_PATHS: usize = 500;
pub const MAX_HOST_PATH_BYTES: usize = 512;

/// The state of a bind source on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HostPath {
    Missing,
    /// Exists and holds no task: it was there before, or is on a network file system.
    Present,
    /// A folder with a replica's data. It holds that replica as a named volume does.
    Held,
    /// A data folder of a compose project. It holds every task that binds it.
    Project,
}

/// What a node says of itself when its session opens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    pub resources: Resources,
    /// What its operator says that it has.
    pub generic: GenericResources,
    /// Its CDI devices by their full names, sorted.
    pub devices: Vec<String>,
    /// The version of `shoald`, as `shoal version` shows it.
    pub engine_version: String,
    pub engine_labels: Labels,
    /// The address by which other nodes reach it, without a port; empty on a node that only listens locally.
    pub address: String,
    /// Where the host itself has routes to: ranges that no network may have.
    pub routes: Vec<IpNet>,
    /// What stands in the way of containers' networks, and what would help.
    pub problems: Vec<NodeProblem>,
    /// The named volumes whose data is on the node's own disk: `MAX_NODE_VOLUMES` of them at most, the first by name.
    pub volumes: BTreeSet<String>,
    /// How it takes part in encrypted networks; absent where it does not.
    pub encryption: Option<NodeEncryption>,
    /// Nodes to which its containers' packets do not get through as they should, by their addresses.
    pub paths: BTreeMap<IpAddr, PathFault>,
    /// The newest entry format whose task specs its worker knows; 0 for workers of format 10 and older.
    pub model_version: u32,
    /// The bind sources that tasks of services have asked for.
    pub host_paths: BTreeMap<String, HostPath>,
}

/// What is wrong with the way from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PathFault {
    /// Nothing gets through.
    Blocked,
    /// Some packets get lost.
    Lossy,
    /// Packets take long.
    Slow,
}

/// A node's end of the encrypted mesh between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeEncryption {
    pub key: PublicKey,
    /// The one that it is about to use instead.
    pub next_key: Option<PublicKey>,
    /// Whether its WireGuard is Shoal's own, since its kernel has none.
    pub userspace: bool,
}

/// The host of `host[:port]`, in the form in which nodes say their address.
pub fn host_of(address: &str) -> &str {
    let bare = address.parse::<IpAddr>().is_ok();
    let host = address
        .rsplit_once(':')
        .filter(|_| !bare)
        .map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Something on a node that a person must look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeProblem {
    pub what: String,
    /// The command or setting that would help.
    pub remedy: String,
}

/// Operating system and architecture, in the words of OCI images (`linux`, `amd64`).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Platform {
    pub os: String,
    pub arch: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub state: NodeState,
    /// Why it is not ready; empty when it is.
    pub message: String,
    pub since: WallTime,
    /// The same moment in cluster time.
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// Never heard of yet, or silent while evictions are paused: keeps its tasks, takes none.
    Unknown,
    Ready,
    /// Three heartbeats missed, or it said goodbye.
    Down,
}

/// A manager's place in Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Minted once per data directory, never reused.
    pub raft_id: u64,
    /// `host:port` of its manager listener.
    pub address: String,
    /// The newest entry format that it reads (`ENTRY_VERSION`); 0 if it never said, which means version 2.
    pub entry_version: u32,
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn hosts_stand_before_ports() {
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
