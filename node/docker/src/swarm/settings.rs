//! Converts the cluster spec to and from Docker's JSON.
//!
//! Settings that Shoal lacks are shown with Docker's defaults, and changing one is rejected.

use crate::{error::ApiError, time::rfc3339};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::ClusterSpec;
use shoal_docker_json::Fields;

/// Docker's defaults for the Raft settings that are fixed in Shoal.
const FIXED_RAFT: [(&str, u64); 3] = [
    ("LogEntriesForSlowFollowers", 500),
    ("ElectionTick", 10),
    ("HeartbeatTick", 1),
];

/// Renders the cluster for `/info` and `/swarm`.
pub(crate) fn cluster(response: &v1::GetClusterResponse) -> Value {
    let cluster = response.cluster.clone().unwrap_or_default();
    let meta = cluster.meta.unwrap_or_default();
    let spec = cluster.spec.unwrap_or_default();
    let status = cluster.status.unwrap_or_default();
    let pools = spec.pools.clone().unwrap_or_default();
    let trust = status.trust.unwrap_or_default();
    json!({
        "ID": cluster.id,
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339(meta.created_at),
        "UpdatedAt": rfc3339(meta.updated_at),
        "Spec": {
            "Name": spec.name,
            "Labels": spec.labels,
            "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_limit},
            "Raft": raft(&spec),
            "Dispatcher": {"HeartbeatPeriod": spec.heartbeat_period_ns},
            "CAConfig": ca_config(&spec, rotations(&trust)),
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": spec.autolock.unwrap_or(false)},
        },
        "TLSInfo": {"TrustRoot": status.root_certificate, "CertIssuerSubject": "", "CertIssuerPublicKey": ""},
        "RootRotationInProgress": trust.rotation.is_some(),
        "DataPathPort": spec.data_path_port.unwrap_or(ClusterSpec::default().data_path_port.into()),
        "DefaultAddrPool": pools.v4,
        "SubnetSize": pools.v4_subnet_length,
    })
}

fn raft(spec: &v1::ClusterSpec) -> Value {
    let default = ClusterSpec::default();
    let mut raft = json!({
        "SnapshotInterval": spec.snapshot_interval.unwrap_or(default.snapshot_interval),
        "KeepOldSnapshots": spec.max_snapshots.unwrap_or(default.max_snapshots),
    });
    for (name, value) in FIXED_RAFT {
        raft[name] = value.into();
    }
    raft
}

/// Returns Docker's `ForceRotate`, which a client raises to start a rotation of the root CA.
pub(super) fn rotations(trust: &v1::Trust) -> u64 {
    trust
        .root_step
        .div_ceil(shoal_core::plan::trust::STEPS_PER_ROTATION)
}

/// Returns whether this `ForceRotate` starts a rotation. The value is not stored, so only the next one can.
pub(super) fn starts_rotation(requested: u64, trust: &v1::Trust) -> Result<bool, ApiError> {
    let current = rotations(trust);
    let next = rotations(trust) + 1;
    if [0, current].contains(&requested) {
        Ok(false)
    } else if requested != next {
        Err(ApiError::bad_request(format!(
            "ForceRotate: expected {current}, or {next} to rotate the root CA, found {requested}"
        )))
    } else if trust.rotation.is_some() {
        Err(ApiError::bad_request(
            "a rotation of the root CA is still running: see `shoal cluster ca --wait`",
        ))
    } else {
        Ok(true)
    }
}

fn ca_config(spec: &v1::ClusterSpec, rotations: u64) -> Value {
    let mut config = json!({"NodeCertExpiry": spec.certificate_life_ns});
    let cas = spec.external_cas.iter().flat_map(|cas| &cas.list);
    let cas: Vec<_> = cas
        .map(|ca| json!({"Protocol": "cfssl", "URL": ca.url, "CACert": ca.certificate}))
        .collect();
    if rotations > 0 {
        config["ForceRotate"] = rotations.into();
    }
    if !cas.is_empty() {
        config["ExternalCAs"] = cas.into();
    }
    config
}

/// Applies Docker's settings to `spec`. The Docker CLI sends 0 for unset values.
pub(super) fn apply_settings(
    mut fields: Fields,
    mut spec: v1::ClusterSpec,
) -> Result<v1::ClusterSpec, ApiError> {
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
    if let Some(lifetime) = authority
        .take_optional("NodeCertExpiry")?
        .filter(|lifetime: &u64| *lifetime > 0)
    {
        spec.certificate_life_ns = lifetime;
    }
    // It is no setting: an update acts on it, and a new cluster has a new root anyway.
    let _: u64 = authority.take("ForceRotate")?;
    if authority.has("ExternalCAs") {
        let list = authority.objects("ExternalCAs")?.into_iter().map(external_ca);
        let list = list.collect::<Result<_, _>>()?;
        spec.external_cas = Some(v1::ExternalCas { list });
    }
    let mut encryption = fields.object("EncryptionConfig")?;
    spec.autolock = encryption.take_optional("AutoLockManagers")?.or(spec.autolock);
    change_raft(fields.object("Raft")?, &mut spec)?;
    fields.object("TaskDefaults")?.finish()?;
    for part in [orchestration, dispatcher, authority, encryption, fields] {
        part.finish()?;
    }
    Ok(spec)
}

fn change_raft(mut raft: Fields, spec: &mut v1::ClusterSpec) -> Result<(), ApiError> {
    let interval = raft.take_optional("SnapshotInterval")?;
    spec.snapshot_interval = interval
        .filter(|interval: &u64| *interval > 0)
        .or(spec.snapshot_interval);
    spec.max_snapshots = raft.take_optional("KeepOldSnapshots")?.or(spec.max_snapshots);
    for (name, fixed) in FIXED_RAFT {
        if ![0, fixed].contains(&raft.take(name)?) {
            return Err(ApiError::unsupported(format!("changing {}", raft.path(name))));
        }
    }
    Ok(raft.finish()?)
}

fn external_ca(mut fields: Fields) -> Result<v1::ExternalCa, ApiError> {
    fields.expect("Protocol", &["cfssl"])?;
    let ca = v1::ExternalCa {
        url: fields.take("URL")?,
        certificate: fields.take("CACert")?,
    };
    fields.finish()?;
    Ok(ca)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip() {
        let spec = v1::ClusterSpec {
            name: "default".to_owned(),
            task_history_limit: 5,
            heartbeat_period_ns: 1_000_000_000,
            certificate_life_ns: 7,
            autolock: Some(false),
            snapshot_interval: Some(500),
            max_snapshots: Some(3),
            external_cas: Some(v1::ExternalCas {
                list: vec![v1::ExternalCa {
                    url: "https://ca".to_owned(),
                    certificate: "root".to_owned(),
                }],
            }),
            ..v1::ClusterSpec::default()
        };
        let response = v1::GetClusterResponse {
            cluster: Some(v1::Cluster {
                spec: Some(spec.clone()),
                ..v1::Cluster::default()
            }),
            ..v1::GetClusterResponse::default()
        };
        let mut shown = cluster(&response)["Spec"].clone();
        let changed = |shown: &Value| apply_settings(Fields::new("", shown.clone()).unwrap(), spec.clone());
        assert_eq!(changed(&shown).as_ref(), Ok(&spec));
        shown["Orchestration"]["TaskHistoryRetentionLimit"] = 2.into();
        assert_eq!(changed(&shown).unwrap().task_history_limit, 2);
        shown["Raft"]["SnapshotInterval"] = 7.into();
        shown["Raft"]["KeepOldSnapshots"] = 0.into();
        shown["CAConfig"]["ExternalCAs"][0]["URL"] = "https://other".into();
        let new = changed(&shown).unwrap();
        assert_eq!((new.snapshot_interval, new.max_snapshots), (Some(7), Some(0)));
        assert_eq!(new.external_cas.unwrap().list[0].url, "https://other");
        shown["Raft"]["ElectionTick"] = 7.into();
        assert_eq!(
            changed(&shown).unwrap_err().message,
            "changing Raft.ElectionTick is not supported by Shoal"
        );
    }

    #[test]
    fn only_the_next_counter_starts_a_rotation() {
        let mut trust = v1::Trust {
            root_step: 2 * shoal_core::plan::trust::STEPS_PER_ROTATION,
            ..v1::Trust::default()
        };
        let results = [0, 1, 2, 3, 7].map(|it| starts_rotation(it, &trust).ok());
        assert_eq!(results, [Some(false), None, Some(false), Some(true), None]);
        trust.rotation = Some(Default::default());
        assert!(starts_rotation(3, &trust).is_err());
    }
}
