//! Conversions for nodes and their resources.

use super::{
    Malformed,
    devices::{generic_from_wire, generic_to_wire},
    optional, parse_enum, parse_field, parse_list, required, same_variants, to_strings,
};
use crate::v1;
use shoal_core::model::{
    Availability, Bytes, CpuNanos, HostPath, ManagerStatus, Node, NodeDescription, NodeEncryption,
    NodeProblem, NodeSpec, NodeState, NodeStatus, PathFault, Platform, PublicKey, Resources, Role, Timestamp,
    WallTime,
};
use std::{collections::BTreeMap, net::IpAddr};

same_variants!(Role, v1::Role, Worker, Manager);
same_variants!(Availability, v1::Availability, Active, Pause, Drain);
same_variants!(NodeState, v1::NodeState, Unknown, Ready, Down);
same_variants!(HostPath, v1::HostPath, Missing, Present, Held, Project);
same_variants!(PathFault, v1::PathFault, Blocked, Lossy, Slow);

impl From<Resources> for v1::Resources {
    fn from(resources: Resources) -> Self {
        Self {
            cpu_nanos: resources.cpu.0,
            memory_bytes: resources.memory.0,
        }
    }
}

impl From<v1::Resources> for Resources {
    fn from(resources: v1::Resources) -> Self {
        Self {
            cpu: CpuNanos(resources.cpu_nanos),
            memory: Bytes(resources.memory_bytes),
        }
    }
}

impl From<Platform> for v1::Platform {
    fn from(platform: Platform) -> Self {
        Self {
            os: platform.os,
            arch: platform.arch,
        }
    }
}

impl From<v1::Platform> for Platform {
    fn from(platform: v1::Platform) -> Self {
        Self {
            os: platform.os,
            arch: platform.arch,
        }
    }
}

impl From<Node> for v1::Node {
    fn from(node: Node) -> Self {
        Self {
            id: node.id.to_string(),
            meta: Some(node.meta.into()),
            spec: Some(node.spec.into()),
            description: node.description.map(Into::into),
            status: Some(node.status.into()),
            manager: node.manager.map(Into::into),
            key_digest: node.key_digest.map(Vec::from).unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::Node> for Node {
    type Error = Malformed;

    fn try_from(node: v1::Node) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&node.id, "id")?,
            meta: node.meta.unwrap_or_default().into(),
            spec: required(node.spec, "spec")?,
            description: optional(node.description, "description")?,
            status: required(node.status, "status")?,
            manager: node.manager.map(Into::into),
            key_digest: key_digest(&node.key_digest)?,
        })
    }
}

fn key_digest(bytes: &[u8]) -> Result<Option<[u8; 32]>, Malformed> {
    match bytes.try_into() {
        Ok(digest) => Ok(Some(digest)),
        Err(_length) if bytes.is_empty() => Ok(None),
        Err(_length) => Err(Malformed::new(
            "key_digest",
            format!("has {} bytes, not 32", bytes.len()),
        )),
    }
}

impl From<NodeSpec> for v1::NodeSpec {
    fn from(spec: NodeSpec) -> Self {
        Self {
            labels: spec.labels,
            role: v1::Role::from(spec.role).into(),
            availability: v1::Availability::from(spec.availability).into(),
        }
    }
}

impl TryFrom<v1::NodeSpec> for NodeSpec {
    type Error = Malformed;

    fn try_from(spec: v1::NodeSpec) -> Result<Self, Malformed> {
        Ok(Self {
            labels: spec.labels,
            role: parse_enum::<v1::Role, _>(spec.role, "role")?,
            availability: parse_enum::<v1::Availability, _>(spec.availability, "availability")?,
        })
    }
}

impl From<NodeDescription> for v1::NodeDescription {
    fn from(description: NodeDescription) -> Self {
        Self {
            hostname: description.hostname,
            os: description.platform.os,
            arch: description.platform.arch,
            resources: Some(description.resources.into()),
            engine_version: description.engine_version,
            engine_labels: description.engine_labels,
            address: description.address,
            routes: to_strings(&description.routes),
            problems: description.problems.into_iter().map(Into::into).collect(),
            generic: generic_to_wire(description.generic),
            devices: description.devices,
            volumes: description.volumes.into_iter().collect(),
            encryption: description.encryption.map(Into::into),
            paths: description.paths.into_iter().map(path_to_wire).collect(),
            model_version: description.model_version,
            host_paths: description
                .host_paths
                .into_iter()
                .map(host_path_to_wire)
                .collect(),
        }
    }
}

impl TryFrom<v1::NodeDescription> for NodeDescription {
    type Error = Malformed;

    fn try_from(description: v1::NodeDescription) -> Result<Self, Malformed> {
        Ok(Self {
            hostname: description.hostname,
            platform: Platform {
                os: description.os,
                arch: description.arch,
            },
            resources: description.resources.unwrap_or_default().into(),
            engine_version: description.engine_version,
            engine_labels: description.engine_labels,
            address: description.address,
            routes: parse_list(&description.routes, "routes")?,
            problems: description.problems.into_iter().map(Into::into).collect(),
            generic: generic_from_wire(description.generic, "generic")?,
            devices: description.devices,
            volumes: description.volumes.into_iter().collect(),
            encryption: optional(description.encryption, "encryption")?,
            paths: paths_from_wire(&description.paths)?,
            model_version: description.model_version,
            host_paths: host_paths_from_wire(description.host_paths)?,
        })
    }
}

fn host_path_to_wire((path, state): (String, HostPath)) -> (String, i32) {
    (path, v1::HostPath::from(state).into())
}

fn host_paths_from_wire(paths: BTreeMap<String, i32>) -> Result<BTreeMap<String, HostPath>, Malformed> {
    let one = |(path, state)| Ok((path, parse_enum::<v1::HostPath, _>(state, "host_paths")?));
    paths.into_iter().map(one).collect()
}

fn path_to_wire((address, fault): (IpAddr, PathFault)) -> v1::NodePath {
    v1::NodePath {
        address: address.to_string(),
        fault: v1::PathFault::from(fault).into(),
    }
}

fn paths_from_wire(paths: &[v1::NodePath]) -> Result<BTreeMap<IpAddr, PathFault>, Malformed> {
    let one = |path: &v1::NodePath| {
        let fault = parse_enum::<v1::PathFault, _>(path.fault, "paths.fault")?;
        Ok((parse_field(&path.address, "paths.address")?, fault))
    };
    paths.iter().map(one).collect()
}

impl From<NodeEncryption> for v1::NodeEncryption {
    fn from(encryption: NodeEncryption) -> Self {
        Self {
            key: encryption.key.0.to_vec(),
            userspace: encryption.userspace,
            next_key: encryption.next_key.map_or_else(Vec::new, |key| key.0.to_vec()),
        }
    }
}

impl TryFrom<v1::NodeEncryption> for NodeEncryption {
    type Error = Malformed;

    fn try_from(encryption: v1::NodeEncryption) -> Result<Self, Malformed> {
        Ok(Self {
            key: public_key(&encryption.key, "key")?,
            next_key: optional_public_key(&encryption.next_key, "next_key")?,
            userspace: encryption.userspace,
        })
    }
}

/// Parses a public key. An empty field means no key.
pub(super) fn optional_public_key(bytes: &[u8], field: &str) -> Result<Option<PublicKey>, Malformed> {
    let given = Some(bytes).filter(|bytes| !bytes.is_empty());
    given.map(|bytes| public_key(bytes, field)).transpose()
}

pub(super) fn public_key(bytes: &[u8], field: &str) -> Result<PublicKey, Malformed> {
    let key = bytes.try_into().map(PublicKey);
    key.map_err(|_length| {
        Malformed::new(
            field,
            format!("expected a key of 32 bytes, found {}", bytes.len()),
        )
    })
}

impl From<NodeProblem> for v1::NodeProblem {
    fn from(problem: NodeProblem) -> Self {
        Self {
            what: problem.what,
            remedy: problem.remedy,
        }
    }
}

impl From<v1::NodeProblem> for NodeProblem {
    fn from(problem: v1::NodeProblem) -> Self {
        Self {
            what: problem.what,
            remedy: problem.remedy,
        }
    }
}

impl From<NodeStatus> for v1::NodeStatus {
    fn from(status: NodeStatus) -> Self {
        Self {
            state: v1::NodeState::from(status.state).into(),
            message: status.message,
            since: status.since.0,
            at: status.at.0,
        }
    }
}

impl TryFrom<v1::NodeStatus> for NodeStatus {
    type Error = Malformed;

    fn try_from(status: v1::NodeStatus) -> Result<Self, Malformed> {
        Ok(Self {
            state: parse_enum::<v1::NodeState, _>(status.state, "state")?,
            message: status.message,
            since: WallTime(status.since),
            at: Timestamp(status.at),
        })
    }
}

impl From<ManagerStatus> for v1::ManagerStatus {
    fn from(status: ManagerStatus) -> Self {
        Self {
            raft_id: status.raft_id,
            address: status.address,
            entry_version: status.entry_version,
        }
    }
}

impl From<v1::ManagerStatus> for ManagerStatus {
    fn from(status: v1::ManagerStatus) -> Self {
        Self {
            raft_id: status.raft_id,
            address: status.address,
            entry_version: status.entry_version,
        }
    }
}
