//! `/swarm`: the cluster and this node's membership.
//!
//! `settings` converts the cluster spec.

mod membership;
mod settings;

pub(crate) use membership::{needs_manager, require_manager};
pub(crate) use settings::cluster;

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, empty, json},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::json;
use settings::apply_settings;
use shoal_api::{convert::error_details, v1};
use shoal_docker_json::{Fields, node::take_availability};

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
    served!(
        "POST",
        "/swarm/leave",
        ["force"],
        "leaves the cluster, and keeps the standalone containers",
        leave
    ),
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

async fn get_cluster(app: &App) -> Result<v1::GetClusterResponse, ApiError> {
    Ok(app
        .shoald
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await?
        .into_inner())
}

/// Rejects `init` and `join` on a member of a swarm, with Docker's status and phrase.
async fn reject_member(app: &App) -> Result<(), ApiError> {
    if !membership::is_in_swarm(&app.shoald.status().await?) {
        return Ok(());
    }
    let message = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join \
        another one.";
    Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
}

async fn inspect(app: App, _: Request) -> Result<HttpResponse, ApiError> {
    let rpc = v1::GetClusterRequest { omit_tokens: false };
    let response = app.shoald.control().get_cluster(rpc).await?.into_inner();
    let mut swarm = cluster(&response);
    swarm["JoinTokens"] =
        json!({"Worker": response.worker_join_token, "Manager": response.manager_join_token});
    Ok(json(&swarm))
}

fn availability(fields: &mut Fields) -> Result<i32, ApiError> {
    Ok(v1::Availability::from(take_availability(fields)?).into())
}

async fn init(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut fields = request.fields().await?;
    let settings = fields.object("Spec")?;
    // Reject unsupported settings before creating the cluster.
    let spec = apply_settings(settings.clone(), v1::ClusterSpec::default())?;
    let rpc = v1::InitRequest {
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
    // The Docker CLI always sends 24, which only applies together with address pools.
    let length = fields.take("SubnetSize")?;
    let rpc = v1::InitRequest {
        default_addr_pool_mask_length: if rpc.default_addr_pools.is_empty() {
            0
        } else {
            length
        },
        ..rpc
    };
    fields.finish()?;
    reject_member(&app).await?;
    let response = app
        .shoald
        .bootstrap()
        .init(rpc)
        .await
        .map_err(membership_error)?
        .into_inner();
    implicit_cluster::wait_until_ready(&app).await?;
    let current = get_cluster(&app).await?.cluster.unwrap_or_default();
    let version = current.meta.unwrap_or_default().version;
    let before = current.spec.unwrap_or_default();
    // Keep the autolock setting that `init` stored. Go clients send `false` in the spec when only the
    // top-level `AutoLockManagers` is set.
    let spec = v1::ClusterSpec {
        autolock: before.autolock,
        ..apply_settings(settings, before.clone())?
    };
    update_spec(&app, version, (spec, before)).await?;
    Ok(json(&response.node_id.into()))
}

async fn join(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut fields = request.fields().await?;
    let rpc = v1::JoinClusterRequest {
        token: fields.take("JoinToken")?,
        managers: fields.take("RemoteAddrs")?,
        listen_address: fields.take("ListenAddr")?,
        advertise_address: fields.take("AdvertiseAddr")?,
        data_path_address: fields.take("DataPathAddr")?,
        availability: availability(&mut fields)?,
        // Docker rejects a join from a node that is already in a swarm.
        reconnect: false,
    };
    fields.finish()?;
    reject_member(&app).await?;
    app.shoald.bootstrap().join(rpc).await.map_err(membership_error)?;
    Ok(empty(StatusCode::OK))
}

/// Converts the error of a change of clusters. One that lists containers keeps its text, because Docker's phrase
/// for the cause alone would not explain why the command failed.
fn membership_error(status: tonic::Status) -> ApiError {
    let details = error_details(&status);
    if details.code() != v1::ErrorCode::InUse || details.hint.is_empty() {
        return status.into();
    }
    ApiError::conflict(format!("{} ({})", details.message, details.hint))
}

async fn leave(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let force = request.flag("force");
    let before = app.shoald.status().await?;
    if !membership::is_in_swarm(&before) {
        let message = "This node is not part of a swarm";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    let rpc = v1::LeaveRequest {
        force,
        keep_containers: true,
    };
    let result = app.shoald.bootstrap().leave(rpc).await;
    result.map_err(|status| {
        let phrase = if !force && before.role() == v1::Role::Manager {
            "You are attempting to leave the swarm on a node that is participating as a manager: "
        } else {
            ""
        };
        // Docker clients take this status to mean that the node did not leave.
        let message = format!("{phrase}{}", membership_error(status).message);
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    })?;
    Ok(empty(StatusCode::OK))
}

async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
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
    let current = get_cluster(&app).await?.cluster.unwrap_or_default();
    let before = current.spec.unwrap_or_default();
    let fields = request.fields().await?;
    let rotations: u64 = fields.clone().object("CAConfig")?.take("ForceRotate")?;
    let rotates_root = settings::starts_rotation(
        rotations,
        &current.status.and_then(|it| it.trust).unwrap_or_default(),
    )?;
    let spec = apply_settings(fields, before.clone())?;
    update_spec(&app, version, (spec, before)).await?;
    if rotates_root {
        let rpc = v1::RotateRootRequest {
            request_id: request_id(),
            skip_down: false,
        };
        app.shoald.ca().rotate_root(rpc).await?;
    }
    for role in rotated {
        let rpc = v1::RotateJoinTokenRequest {
            role: role.into(),
            request_id: request_id(),
        };
        app.shoald.control().rotate_join_token(rpc).await?;
    }
    if rotates_unlock_key {
        let rpc = v1::RotateUnlockKeyRequest {
            request_id: request_id(),
        };
        app.shoald.control().rotate_unlock_key(rpc).await?;
    }
    Ok(empty(StatusCode::OK))
}

async fn unlock_key(app: App, _: Request) -> Result<HttpResponse, ApiError> {
    let response = app
        .shoald
        .control()
        .get_unlock_key(v1::GetUnlockKeyRequest {})
        .await?;
    Ok(json(&json!({"UnlockKey": response.into_inner().unlock_key})))
}

async fn unlock(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut fields = request.fields().await?;
    let rpc = v1::UnlockRequest {
        unlock_key: fields.take("UnlockKey")?,
    };
    fields.finish()?;
    app.shoald.bootstrap().unlock(rpc).await?;
    Ok(empty(StatusCode::OK))
}

/// Updates the cluster spec if it has changed.
async fn update_spec(
    app: &App,
    version: u64,
    (spec, before): (v1::ClusterSpec, v1::ClusterSpec),
) -> Result<(), ApiError> {
    if spec != before {
        let rpc = v1::UpdateClusterRequest {
            version,
            spec: Some(spec),
            request_id: request_id(),
            remove_backup: false,
            known_format: shoal_core::store::ENTRY_VERSION,
        };
        app.shoald.control().update_cluster(rpc).await?;
    }
    Ok(())
}
