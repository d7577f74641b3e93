//! The cluster object: settings, root certificate and join tokens.
//!
//! There is exactly one. The I/O layer encrypts the root's private key; this crate treats it as opaque bytes.

use crate::model::{
    AcmeAccount, AddressPools, AlertReceiver, BackupPolicy, BackupStatus, ClusterId, Incarnation, Labels,
    Meta, NodeId, RoutingSettings, WallTime,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The limit on a task's processes and threads in a new cluster. Podman's 2048 is too few for large JVMs and databases, and
/// systemd gives a unit 4915 if the kernel has the traditional 32768 process IDs. One task gets a quarter of those.
pub const DEFAULT_PIDS_LIMIT: u64 = 8192;

/// The singleton cluster object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub status: ClusterStatus,
}

/// Cluster settings that an operator controls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    pub name: String,
    pub labels: Labels,
    /// Number of finished tasks kept per slot; Swarm keeps 5.
    pub task_history_limit: u32,
    /// Minimum heartbeat period of workers. The dispatcher lengthens it as the cluster grows.
    pub heartbeat_period: Duration,
    /// Validity period of node certificates; 90 days by default, as in Swarm.
    pub certificate_life: Duration,
    /// Address pools for subnets. Fixed at cluster creation.
    pub pools: AddressPools,
    /// Whether containers may be privileged or use any of the host privileges listed in
    /// `request/privileges.rs`.
    pub allow_privileged: bool,
    /// UDP port of the unencrypted tunnel between nodes. Fixed at cluster creation.
    pub data_path_port: u16,
    /// Number of log entries between a manager's snapshots.
    pub snapshot_interval: u64,
    /// Number of old snapshots that a manager keeps in addition to the newest.
    pub max_snapshots: u32,
    /// Whether a manager needs the unlock key to start.
    pub autolock: bool,
    /// External CAs that sign node certificates, tried in order. Empty if the managers sign them.
    pub external_cas: Vec<ExternalCa>,
    /// Whether managers accept client certificates of older releases, which belong to no user and cannot be
    /// revoked individually.
    pub legacy_admins: bool,
    /// The store, schedule and retention of the cluster's own backups.
    #[serde(default)]
    pub backup: Option<BackupPolicy>,
    #[serde(default)]
    pub routing: RoutingSettings,
    /// The host at which managers serve the dashboard over HTTPS, or empty.
    #[serde(default)]
    pub dashboard_host: String,
    /// The limit on the processes of a task whose spec has none. The dispatcher adds it to the assignments.
    #[serde(default)]
    pub default_pids_limit: Option<u64>,
    /// Whether the services of operators' stacks get private user namespaces.
    #[serde(default)]
    pub operator_userns: bool,
    /// Whether this is the single-node cluster that stores the containers of a node which, to Docker's clients, is in no
    /// swarm.
    #[serde(default)]
    pub is_implicit: bool,
    /// How long nodes keep a deleted volume, unless that is [the default](crate::data::trash::period).
    #[serde(default)]
    pub trash_period: Option<Duration>,
}

impl ClusterSpec {
    /// Returns the settings of a new cluster. `default` has those of a cluster from before each setting existed.
    pub fn initial() -> Self {
        Self {
            legacy_admins: false,
            default_pids_limit: Some(DEFAULT_PIDS_LIMIT),
            ..Self::default()
        }
    }

    /// Returns the settings of a new implicit cluster.
    pub fn implicit() -> Self {
        Self {
            is_implicit: true,
            ..Self::initial()
        }
    }
}

/// A CFSSL signing service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalCa {
    pub url: String,
    /// The CA's root certificate in PEM; empty if it is the cluster's root.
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
            backup: None,
            routing: RoutingSettings::default(),
            dashboard_host: String::new(),
            default_pids_limit: None,
            operator_userns: false,
            is_implicit: false,
            trash_period: None,
        }
    }
}

/// Cluster state that the system maintains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The root certificate, PEM.
    pub root_certificate: String,
    /// The root CA's private key, encrypted by the I/O layer.
    pub sealed_root_key: Vec<u8>,
    pub join_tokens: JoinTokens,
    /// The key that unlocks managers; empty unless `autolock` is set.
    pub unlock_key: String,
    /// Raised by `recover` and `restore`. Messages to workers are ordered by (epoch, Raft index).
    pub epoch: u64,
    /// Removed nodes whose certificates are still valid, with their expiry times. Managers reject them even
    /// before they know the cluster's membership.
    pub removed_nodes: BTreeMap<NodeId, WallTime>,
    /// The results of the cluster's backups to a store.
    #[serde(default)]
    pub backup: BackupStatus,
    /// The problems of the newest backup, such as images that it lacks.
    #[serde(default)]
    pub backup_warnings: Vec<String>,
    /// Set from `cluster restore` until `cluster resume`.
    #[serde(default)]
    pub hold: Option<Hold>,
    #[serde(default)]
    pub acme_account: Option<AcmeAccount>,
    /// The clusters that this one was restored from, oldest first, and then itself. Empty if it was never restored.
    #[serde(default)]
    pub incarnations: Vec<Incarnation>,
    /// The receivers of alerts by name. They are no part of the spec, which clients read and write back whole.
    #[serde(default)]
    pub alerts: BTreeMap<String, AlertReceiver>,
    #[serde(default)]
    pub addresses: BTreeMap<std::net::IpAddr, crate::model::FloatingAddress>,
    #[serde(default)]
    pub trust: crate::model::Trust,
    /// By the name of the stack, which need not exist.
    #[serde(default)]
    pub quotas: BTreeMap<String, crate::model::Quota>,
    /// What outlasts stacks, by their names.
    #[serde(default)]
    pub stacks: BTreeMap<String, crate::model::StackMemory>,
}

impl ClusterStatus {
    /// Returns the roots to trust as PEM, starting with the one that signs.
    pub fn roots(&self) -> String {
        self.root_certificate.clone() + self.trust.rotation.as_ref().map_or("", |it| &it.other_root)
    }
}

/// The state of a restored cluster in which no task starts or ends and nothing is backed up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// When the restored backup was made.
    pub backup_time: WallTime,
    pub restored_at: WallTime,
}

/// The secrets of the current join tokens, one per role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}
