//! Conversions for nodes and their resources.

use super::codecs::{EmptyIsNone, OrDefault, UnknownIsNone};
use crate::v1;
use shoal_core::model::{
    Availability, DataRecord, DeletedVolume, HostPath, ManagerStatus, Node, NodeCondition, NodeDescription,
    NodeEncryption, NodeProblem, NodeProblemKind, NodeSpec, NodeState, NodeStatus, PathFault, Platform,
    Resources, Role, UserNamespaceSupport, VolumeOwner,
};
use std::net::IpAddr;

same_variants!(Role, v1::Role, Worker, Manager);
same_variants!(Availability, v1::Availability, Active, Pause, Drain);
same_variants!(NodeState, v1::NodeState, Unknown, Ready, Down);
same_variants!(HostPath, v1::HostPath, Missing, Present, Held, Project);
same_variants!(
    NodeCondition,
    v1::NodeCondition,
    DiskFailed,
    DiskFrozen,
    DiskFull,
    DataPathDead
);
same_variants!(PathFault, v1::PathFault, Blocked, Lossy, Slow);

wire_struct!(Node <=> v1::Node {
    id,
    meta with OrDefault,
    spec,
    description,
    status,
    manager,
    key_digest with EmptyIsNone,
    root_step,
});

wire_struct!(NodeSpec <=> v1::NodeSpec {
    labels,
    role,
    availability,
});

wire_struct!(NodeDescription <=> v1::NodeDescription {
    hostname,
    resources with OrDefault,
    generic,
    devices,
    engine_version,
    engine_labels,
    address,
    routes,
    problems,
    volumes,
    encryption,
    paths,
    model_version,
    host_paths,
    volume_drivers,
    data,
    released_data,
    conditions,
    filling_service,
    user_namespaces,
    unlisted_volumes,
    remote_volumes,
    evicted_volumes,
    has_adopted_volumes,
} flatten platform: Platform {
    os <=> os,
    arch <=> arch,
} with InLabels for upgraded_at);

wire_struct!(UserNamespaceSupport <=> v1::UserNamespaceSupport {
    obstacle,
});

wire_struct!(DataRecord <=> v1::DataRecord {
    id,
    missing,
    filled,
    writers,
    owner,
    database,
});

wire_struct!(VolumeOwner <=> v1::VolumeOwner {
    service,
    is_outlasted,
});

wire_struct!(DeletedVolume <=> v1::DeletedVolume {
    id,
    name,
    deleted_at,
    size,
    is_anonymous,
    stack,
    replica_volume,
    data,
    writers,
    payloads,
});

wire_tuple!(v1::NodePath { address, fault } <=> (IpAddr, PathFault));

wire_struct!(infallible Resources <=> v1::Resources {
    cpu <=> cpu_nanos,
    memory <=> memory_bytes,
});

wire_struct!(infallible Platform <=> v1::Platform {
    os,
    arch,
});

wire_struct!(NodeEncryption <=> v1::NodeEncryption {
    key,
    next_key with EmptyIsNone,
    userspace,
});

wire_struct!(NodeProblem <=> v1::NodeProblem {
    what,
    remedy,
    kind with UnknownIsNone,
    condition with UnknownIsNone,
    port,
    peer,
    peer_may_be_dead,
} with InSentences);

same_variants!(
    NodeProblemKind,
    v1::NodeProblemKind,
    UnpublishedPort,
    DistantPeer,
    DegradedTraffic,
    NoIpv6,
    NoMemoryLimits,
    NoCpuLimits,
    NoProcessLimits
);

wire_struct!(NodeStatus <=> v1::NodeStatus {
    state,
    message,
    since,
    at,
    avoided,
    awaits_managers,
} with InSentences);

wire_struct!(infallible ManagerStatus <=> v1::ManagerStatus {
    raft_id,
    address,
    entry_version,
});

impl v1::StatusResponse {
    /// Returns whether the daemon runs the cluster of `shoal dev up`. A daemon of the previous release does not state it,
    /// and only its loopback address shows it.
    pub fn runs_development_cluster(&self) -> bool {
        let address = self.listen_address.parse::<std::net::SocketAddr>();
        self.is_development
            .unwrap_or_else(|| address.is_ok_and(|address| address.ip().is_loopback()))
    }
}
