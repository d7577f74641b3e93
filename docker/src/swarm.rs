//! `/swarm`: the cluster, and this node's membership.
//!
//! Settings that Shoal does not have are shown as Docker has them by default; a change of one is refused.

use crate::{
    alone,
    answer::{Answer, empty, json},
    calls::{App, Call, refused, served},
    fields::{Fields, says_something},
    refusal::Refusal,
    request::Request,
    shoald::request_id,
    time::rfc3339,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/swarm",
        [],
        "inspects the cluster, with its join tokens",
        inspect
    ),
    served!(
        "POST",
        "/swarm/init",
        [],
        "creates a cluster with this node as its manager",
        init
    ),
    served!("POST", "/swarm/join", [], "joins a cluster", join),
    served!("POST", "/swarm/leave", ["force"], "leaves the cluster", leave),
    served!(
        "POST",
        "/swarm/update",
        ["version", "rotateWorkerToken", "rotateManagerToken"],
        "changes name, labels, task history, heartbeat and life of certificates; rotates tokens",
        update
    ),
    refused!("GET", "/swarm/unlockkey", "managers start without a key"),
    refused!("POST", "/swarm/unlock", "managers start without a key"),
];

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
            "EncryptionConfig": {"AutoLockManagers": false},
        },
        "TLSInfo": {"TrustRoot": status.root_certificate, "CertIssuerSubject": "", "CertIssuerPublicKey": ""},
        "RootRotationInProgress": false,
        "DataPathPort": 2378,
        "DefaultAddrPool": pools.v4,
        "SubnetSize": pools.v4_subnet_length,
    })
}

async fn found(app: &App) -> Result<v1::GetClusterResponse, Refusal> {
    Ok(app
        .shoald
        .control()
        .get_cluster(v1::GetClusterRequest {})
        .await?
        .into_inner())
}

/// Docker's answer where it is in no swarm.
fn not_in_a_swarm() -> Refusal {
    let message = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

async fn inspect(app: App, _: Request) -> Result<Answer, Refusal> {
    let found = found(&app).await?;
    if alone::is_alone(&found) {
        return Err(not_in_a_swarm());
    }
    let mut swarm = cluster(&found);
    swarm["JoinTokens"] = json!({"Worker": found.worker_join_token, "Manager": found.manager_join_token});
    Ok(json(&swarm))
}

fn availability(fields: &mut Fields) -> Result<i32, Refusal> {
    crate::nodes::availability(&fields.take::<String>("Availability")?)
}

async fn init(app: App, request: Request) -> Result<Answer, Refusal> {
    let mut fields = request.fields().await?;
    let settings = fields.object("Spec")?;
    // What cannot be carried out is refused before there is a cluster.
    changed(settings.clone(), v1::ClusterSpec::default())?;
    let asked = v1::InitRequest {
        name: settings.clone().take("Name")?,
        listen_address: fields.take("ListenAddr")?,
        advertise_address: fields.take("AdvertiseAddr")?,
        availability: availability(&mut fields)?,
        default_addr_pools: fields.take("DefaultAddrPool")?,
        data_path_address: fields.take("DataPathAddr")?,
        ..v1::InitRequest::default()
    };
    // Docker's client always says 24, which means something with pools alone.
    let length = fields.take("SubnetSize")?;
    let asked = v1::InitRequest {
        default_addr_pool_mask_length: if asked.default_addr_pools.is_empty() {
            0
        } else {
            length
        },
        ..asked
    };
    fields.finish()?;
    alone::end(&app).await?;
    let made = app.shoald.bootstrap().init(asked).await?.into_inner();
    alone::settled(&app).await?;
    let current = found(&app).await?.cluster.unwrap_or_default();
    let version = current.meta.unwrap_or_default().version;
    let before = current.spec.unwrap_or_default();
    set(&app, version, (changed(settings, before.clone())?, before)).await?;
    Ok(json(&made.node_id.into()))
}

async fn join(app: App, request: Request) -> Result<Answer, Refusal> {
    let mut fields = request.fields().await?;
    let asked = v1::JoinClusterRequest {
        token: fields.take("JoinToken")?,
        managers: fields.take("RemoteAddrs")?,
        listen_address: fields.take("ListenAddr")?,
        advertise_address: fields.take("AdvertiseAddr")?,
        data_path_address: fields.take("DataPathAddr")?,
        availability: availability(&mut fields)?,
    };
    fields.finish()?;
    alone::end(&app).await?;
    app.shoald.bootstrap().join(asked).await?;
    Ok(empty(StatusCode::OK))
}

async fn leave(app: App, request: Request) -> Result<Answer, Refusal> {
    let force = request.flag("force");
    let is_member = !app.shoald.status().await?.cluster_id.is_empty();
    if !is_member || alone::stands_alone(&app).await? {
        let message = "This node is not part of a swarm";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    let left = app.shoald.bootstrap().leave(v1::LeaveRequest { force }).await;
    // Docker's clients know by the status that the node stays.
    left.map_err(|status| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, Refusal::from(status).message))?;
    Ok(empty(StatusCode::OK))
}

async fn update(app: App, request: Request) -> Result<Answer, Refusal> {
    let version = request.number("version")?.unwrap_or(0);
    let roles = [
        ("rotateWorkerToken", v1::Role::Worker),
        ("rotateManagerToken", v1::Role::Manager),
    ];
    let rotated: Vec<v1::Role> = roles
        .into_iter()
        .filter(|(name, _)| request.flag(name))
        .map(|(_, role)| role)
        .collect();
    let current = found(&app).await?.cluster.unwrap_or_default();
    let before = current.spec.unwrap_or_default();
    let spec = changed(request.fields().await?, before.clone())?;
    set(&app, version, (spec, before)).await?;
    for role in rotated {
        let asked = v1::RotateJoinTokenRequest {
            role: role.into(),
            request_id: request_id(),
        };
        app.shoald.control().rotate_join_token(asked).await?;
    }
    Ok(empty(StatusCode::OK))
}

/// Gives the cluster other settings, if they are others.
async fn set(
    app: &App,
    version: u64,
    (spec, before): (v1::ClusterSpec, v1::ClusterSpec),
) -> Result<(), Refusal> {
    if spec != before {
        let asked = v1::UpdateClusterRequest {
            version,
            spec: Some(spec),
            request_id: request_id(),
        };
        app.shoald.control().update_cluster(asked).await?;
    }
    Ok(())
}

/// The cluster's settings with what Docker's say. Docker's client sends 0 for what nobody chose.
fn changed(mut fields: Fields, mut spec: v1::ClusterSpec) -> Result<v1::ClusterSpec, Refusal> {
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
    for part in [orchestration, dispatcher, authority, fields] {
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

    #[test]
    fn locked_managers_are_refused() {
        let body = json!({"EncryptionConfig": {"AutoLockManagers": true}});
        let refusal = changed(Fields::of("", body).unwrap(), v1::ClusterSpec::default()).unwrap_err();
        assert_eq!(refusal.message, "EncryptionConfig is not supported by Shoal");
    }
}
