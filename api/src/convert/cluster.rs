//! Conversions for the cluster object.
//!
//! Fields that only managers may see are cleared by the gRPC services, not here.

use super::{Malformed, nanos, optional, parse_field, required};
use crate::v1;
use shoal_core::model::{
    Cluster, ClusterSpec, ClusterStatus, ExternalCa, JoinTokens, Meta, Version, WallTime,
};
use std::time::Duration;

impl From<Meta> for v1::Meta {
    fn from(meta: Meta) -> Self {
        Self {
            version: meta.version.0,
            created_at: meta.created_at.0,
            updated_at: meta.updated_at.0,
        }
    }
}

impl From<v1::Meta> for Meta {
    fn from(meta: v1::Meta) -> Self {
        Self {
            version: Version(meta.version),
            created_at: WallTime(meta.created_at),
            updated_at: WallTime(meta.updated_at),
        }
    }
}

impl From<Cluster> for v1::Cluster {
    fn from(cluster: Cluster) -> Self {
        Self {
            id: cluster.id.to_string(),
            meta: Some(cluster.meta.into()),
            spec: Some(cluster.spec.into()),
            status: Some(cluster.status.into()),
        }
    }
}

impl TryFrom<v1::Cluster> for Cluster {
    type Error = Malformed;

    fn try_from(cluster: v1::Cluster) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&cluster.id, "id")?,
            meta: cluster.meta.unwrap_or_default().into(),
            spec: required(cluster.spec, "spec")?,
            status: optional(cluster.status, "status")?.unwrap_or_default(),
        })
    }
}

impl From<ClusterSpec> for v1::ClusterSpec {
    fn from(spec: ClusterSpec) -> Self {
        Self {
            name: spec.name,
            labels: spec.labels,
            task_history_limit: spec.task_history_limit,
            heartbeat_period_ns: nanos(spec.heartbeat_period),
            certificate_life_ns: nanos(spec.certificate_life),
            pools: Some(spec.pools.into()),
            allow_privileged: Some(spec.allow_privileged),
            data_path_port: Some(spec.data_path_port.into()),
            snapshot_interval: Some(spec.snapshot_interval),
            max_snapshots: Some(spec.max_snapshots),
            autolock: Some(spec.autolock),
            legacy_admins: Some(spec.legacy_admins),
            external_cas: Some(v1::ExternalCas {
                list: spec.external_cas.into_iter().map(Into::into).collect(),
            }),
        }
    }
}

impl TryFrom<v1::ClusterSpec> for ClusterSpec {
    type Error = Malformed;

    fn try_from(spec: v1::ClusterSpec) -> Result<Self, Malformed> {
        let default = Self::default();
        let port = spec
            .data_path_port
            .map_or(Ok(default.data_path_port), u16::try_from);
        let external_cas = spec.external_cas.unwrap_or_default().list;
        Ok(Self {
            name: spec.name,
            labels: spec.labels,
            task_history_limit: spec.task_history_limit,
            heartbeat_period: Duration::from_nanos(spec.heartbeat_period_ns),
            certificate_life: Duration::from_nanos(spec.certificate_life_ns),
            pools: optional(spec.pools, "pools")?.unwrap_or_default(),
            allow_privileged: spec.allow_privileged.unwrap_or(true),
            data_path_port: port.map_err(|_too_large| {
                Malformed::new("data_path_port", "expected a port from 1024 to 49151")
            })?,
            snapshot_interval: spec.snapshot_interval.unwrap_or(default.snapshot_interval),
            max_snapshots: spec.max_snapshots.unwrap_or(default.max_snapshots),
            autolock: spec.autolock.unwrap_or(default.autolock),
            legacy_admins: spec.legacy_admins.unwrap_or(default.legacy_admins),
            external_cas: external_cas.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<ExternalCa> for v1::ExternalCa {
    fn from(ExternalCa { url, certificate }: ExternalCa) -> Self {
        Self { url, certificate }
    }
}

impl From<v1::ExternalCa> for ExternalCa {
    fn from(v1::ExternalCa { url, certificate }: v1::ExternalCa) -> Self {
        Self { url, certificate }
    }
}

impl From<ClusterStatus> for v1::ClusterStatus {
    fn from(status: ClusterStatus) -> Self {
        Self {
            root_certificate: status.root_certificate,
            sealed_root_key: status.sealed_root_key,
            unlock_key: status.unlock_key,
            worker_join_secret: status.join_tokens.worker,
            manager_join_secret: status.join_tokens.manager,
            epoch: status.epoch,
            removed_nodes: (status.removed_nodes.into_iter())
                .map(|(id, until)| (id.to_string(), until.0))
                .collect(),
        }
    }
}

impl TryFrom<v1::ClusterStatus> for ClusterStatus {
    type Error = Malformed;

    fn try_from(status: v1::ClusterStatus) -> Result<Self, Malformed> {
        Ok(Self {
            root_certificate: status.root_certificate,
            sealed_root_key: status.sealed_root_key,
            unlock_key: status.unlock_key,
            join_tokens: JoinTokens {
                worker: status.worker_join_secret,
                manager: status.manager_join_secret,
            },
            epoch: status.epoch,
            removed_nodes: (status.removed_nodes.iter())
                .map(|(id, until)| Ok((parse_field(id, "removed_nodes")?, WallTime(*until))))
                .collect::<Result<_, Malformed>>()?,
        })
    }
}
