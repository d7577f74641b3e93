//! The cluster's settings in Docker's form, and back.
//!
//! Settings that Shoal does not have are shown as Docker has them by default; a change of one is refused.

use crate::{
    fields::{Fields, says_something},
    refusal::Refusal,
    time::rfc3339,
};
use serde_json::{Value, json};
use shoal_api::v1;

/// What Docker says of its Raft log.
fn raft() -> Value {
    json!({"SnapshotInterval": 10000, "KeepOldSnapshots": 0, "LogEntriesForSlowFollowers": 500, "ElectionTick": 10, "HeartbeatTick": 1})
}

/// The cluster as `/info` and `/swarm` show it.
pub(crate) fn cluster(found: &v1::GetClusterResponse) -> Value {
    let cluster = found.cluster.clone().unwrap_or_default();
    let meta = cluster.meta.unwrap_or_default();
    let spec = cluster.spec.unwrap_or_default();
    let status = cluster.status.unwrap_or_default();
    let pools = spec.pools.clone().unwrap_or_default();
    json!({
        "ID": cluster.id,
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339(meta.created_at),
        "UpdatedAt": rfc3339(meta.updated_at),
        "Spec": {
            "Name": spec.name,
            "Labels": spec.labels,
            "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_limit},
            "Raft": raft(),
            "Dispatcher": {"HeartbeatPeriod": spec.heartbeat_period_ns},
            "CAConfig": {"NodeCertExpiry": spec.certificate_life_ns},
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": spec.autolock.unwrap_or(false)},
        },
        "TLSInfo": {"TrustRoot": status.root_certificate, "CertIssuerSubject": "", "CertIssuerPublicKey": ""},
        "RootRotationInProgress": false,
        "DataPathPort": 2378,
        "DefaultAddrPool": pools.v4,
        "SubnetSize": pools.v4_subnet_length,
    })
}

/// The cluster's settings with what Docker's say. Docker's client sends 0 for what nobody chose.
pub(super) fn changed(mut fields: Fields, mut spec: v1::ClusterSpec) -> Result<v1::ClusterSpec, Refusal> {
    if let Some(name) = fields
        .take_optional("Name")?
        .filter(|name: &String| !name.is_empty())
    {
        spec.name = name;
    }
    spec.labels = fields.take("Labels")?;
    let mut orchestration = fields.object("Orchestration")?;
    if let Some(limit) = orchestration.take_optional("TaskHistoryRetentionLimit")? {
        spec.task_history_limit = limit;
    }
    let mut dispatcher = fields.object("Dispatcher")?;
    if let Some(period) = dispatcher
        .take_optional("HeartbeatPeriod")?
        .filter(|period: &u64| *period > 0)
    {
        spec.heartbeat_period_ns = period;
    }
    let mut authority = fields.object("CAConfig")?;
    if let Some(life) = authority
        .take_optional("NodeCertExpiry")?
        .filter(|life: &u64| *life > 0)
    {
        spec.certificate_life_ns = life;
    }
    let mut encryption = fields.object("EncryptionConfig")?;
    spec.autolock = encryption.take_optional("AutoLockManagers")?.or(spec.autolock);
    let said: Option<Value> = fields.take_optional("Raft")?;
    if said.is_some_and(|said| {
        said.as_object().is_some_and(|said| {
            said.iter()
                .any(|(key, value)| says_something(value) && raft()[key] != *value)
        })
    }) {
        return Err(Refusal::unsupported("another value in Raft"));
    }
    fields.object("TaskDefaults")?.finish()?;
    for part in [orchestration, dispatcher, authority, encryption, fields] {
        part.finish()?;
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_come_back_as_they_were_shown() {
        let spec = v1::ClusterSpec {
            name: "default".to_owned(),
            task_history_limit: 5,
            heartbeat_period_ns: 1_000_000_000,
            certificate_life_ns: 7,
            autolock: Some(false),
            ..v1::ClusterSpec::default()
        };
        let found = v1::GetClusterResponse {
            cluster: Some(v1::Cluster {
                spec: Some(spec.clone()),
                ..v1::Cluster::default()
            }),
            ..v1::GetClusterResponse::default()
        };
        let mut shown = cluster(&found)["Spec"].clone();
        let changed = |shown: &Value| changed(Fields::of("", shown.clone()).unwrap(), spec.clone());
        assert_eq!(changed(&shown).as_ref(), Ok(&spec));
        shown["Orchestration"]["TaskHistoryRetentionLimit"] = 2.into();
        assert_eq!(changed(&shown).unwrap().task_history_limit, 2);
        shown["Raft"]["SnapshotInterval"] = 7.into();
        assert_eq!(
            changed(&shown).unwrap_err().message,
            "another value in Raft is not supported by Shoal"
        );
    }
}
