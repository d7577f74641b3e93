//! The cluster object: its settings, its root certificate and its join tokens.
//!
//! There is exactly one. The root's private key is stored sealed by the shell; this crate carries its
//! bytes and never looks inside.

use super::{AddressPools, ClusterId, Labels, Meta, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The one cluster object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub status: ClusterStatus,
}

/// What an operator may change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    pub name: String,
    pub labels: Labels,
    /// Ended tasks kept per slot; Swarm keeps 5.
    pub task_history_limit: u32,
    /// Shortest heartbeat period asked of workers; the dispatcher lengthens it with the number of nodes.
    pub heartbeat_period: Duration,
    /// Life of a node's certificate; 90 days as in Swarm.
    pub certificate_life: Duration,
    /// Fixed when the cluster is made.
    pub pools: AddressPools,
    /// May containers be privileged, or have one of the powers over their host that `request/powers.rs` lists?
    pub allow_privileged: bool,
    /// UDP port of the plain tunnel between nodes. Fixed when the cluster is made.
    pub data_path_port: u16,
    /// Log entries between two snapshots of a manager.
    pub snapshot_interval: u64,
    /// Snapshots that a manager keeps besides its newest one.
    pub max_snapshots: u32,
    /// Whether a manager needs the unlock key to start.
    pub autolock: bool,
    /// Services that sign the nodes' certificates, tried in this order. Empty if the managers sign them.
    pub external_cas: Vec<ExternalCa>,
    /// Whether managers accept client certificates of older releases, which belong to no user and cannot be revoked singly.
    pub legacy_admins: bool,
}

/// A CFSSL signing service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalCa {
    pub url: String,
    /// The root certificate that it signs with, PEM; empty for the cluster's.
    pub certificate: String,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            labels: Labels::new(),
            task_history_limit: 5,
            heartbeat_period: Duration::from_secs(1),
            certificate_life: Duration::from_secs(90 * 24 * 3600),
            pools: AddressPools::default(),
            allow_privileged: true,
            data_path_port: 2378,
            snapshot_interval: 10_000,
            max_snapshots: 0,
            autolock: false,
            external_cas: Vec::new(),
            legacy_admins: true,
        }
    }
}

/// What the system keeps about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The root certificate, PEM.
    pub root_certificate: String,
    /// The root's private key as the shell sealed it.
    pub sealed_root_key: Vec<u8>,
    pub join_tokens: JoinTokens,
    /// The key that unlocks managers; empty unless `autolock` is set.
    pub unlock_key: String,
    /// Raised by `recover` and `restore`; with the Raft index it orders everything workers are told.
    pub epoch: u64,
    /// Nodes that were removed while their certificate was valid, with the time at which it ends. Managers refuse them
    /// even before they know who belongs to the cluster.
    pub removed_nodes: BTreeMap<NodeId, WallTime>,
}

/// The secrets in the join tokens in force, one per role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}
