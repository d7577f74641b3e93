//! `/swarm`: the cluster, and this node's membership.
//!
//! The settings are translated in `settings`.

mod settings;

pub(crate) use settings::cluster;

use crate::{
    alone,
    answer::{Answer, empty, json},
    calls::{App, Call, served},
    fields::Fields,
    refusal::Refusal,
    request::Request,
    shoald::request_id,
};
use http::StatusCode;
use serde_json::json;
use settings::changed;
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
        [
            "version",
            "rotateWorkerToken",
            "rotateManagerToken",
            "rotateManagerUnlockKey"
        ],
        "changes the cluster's settings; rotates join tokens and the unlock key",
        update
    ),
    served!(
        "GET",
        "/swarm/unlockkey",
        [],
        "shows the unlock key; empty while autolock is off",
        unlock_key
    ),
    served!(
        "POST",
        "/swarm/unlock",
        [],
        "unlocks this manager after a restart",
        unlock
    ),
];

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
    let spec = changed(settings.clone(), v1::ClusterSpec::default())?;
    let asked = v1::InitRequest {
        name: settings.clone().take("Name")?,
        listen_address: fields.take("ListenAddr")?,
        advertise_address: fields.take("AdvertiseAddr")?,
        availability: availability(&mut fields)?,
        default_addr_pools: fields.take("DefaultAddrPool")?,
        data_path_address: fields.take("DataPathAddr")?,
        data_path_port: Some(fields.take("DataPathPort")?).filter(|port| *port != 0),
        autolock: fields.take("AutoLockManagers")? || spec.autolock == Some(true),
        external_cas: spec.external_cas.unwrap_or_default().list,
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
    // Clients in Go send `false` in the spec where only `AutoLockManagers` beside it was chosen.
    let spec = v1::ClusterSpec {
        autolock: before.autolock,
        ..changed(settings, before.clone())?
    };
    set(&app, version, (spec, before)).await?;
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
        // Docker refuses a node that is in a swarm already.
        reconnect: false,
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
    let rotates_unlock_key = request.flag("rotateManagerUnlockKey");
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
    if rotates_unlock_key {
        let asked = v1::RotateUnlockKeyRequest {
            request_id: request_id(),
        };
        app.shoald.control().rotate_unlock_key(asked).await?;
    }
    Ok(empty(StatusCode::OK))
}

async fn unlock_key(app: App, _: Request) -> Result<Answer, Refusal> {
    let answer = app
        .shoald
        .control()
        .get_unlock_key(v1::GetUnlockKeyRequest {})
        .await?;
    Ok(json(&json!({"UnlockKey": answer.into_inner().unlock_key})))
}

async fn unlock(app: App, request: Request) -> Result<Answer, Refusal> {
    let mut fields = request.fields().await?;
    let asked = v1::UnlockRequest {
        unlock_key: fields.take("UnlockKey")?,
    };
    fields.finish()?;
    app.shoald.bootstrap().unlock(asked).await?;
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
