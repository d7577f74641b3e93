//! Creates, removes and prunes networks, with the status codes and phrases of Docker's errors.

use super::{NetworkSummary, all, get, is_predefined};
use crate::{
    calls::App,
    containers::links,
    error::ApiError,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks, time,
};
use http::StatusCode;
use serde_json::json;
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_core::model::{Network, NetworkDriver, NetworkSpec};
use shoal_docker_json::network;

pub(super) async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let spec = network::read_spec(request.fields().await?)?;
    if is_predefined(&spec.name) || spec.name == "default" {
        let message = format!("operation is not permitted on predefined {} network", spec.name);
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    if spec.driver == NetworkDriver::Overlay && !spec.config_only {
        crate::swarm::require_manager(&app).await?;
    }
    implicit_cluster::ensure(&app).await?;
    let response = create_network(&app, spec).await?;
    Ok(created(
        &json!({"Id": response.id, "Warning": response.warnings.join("\n")}),
    ))
}

/// Creates a network, which belongs to this node if it would in Docker. The node must be in a cluster.
pub(crate) async fn create_network(
    app: &App,
    mut spec: NetworkSpec,
) -> Result<v1::CreateNetworkResponse, ApiError> {
    let name = spec.name.clone();
    if network::belongs_to_node(&spec) {
        spec.node = app.shoald.status().await?.node_id.parse().ok();
    } else if let Ok(NetworkSummary { network, .. }) = get(app, &name).await
        && network.spec.node.is_some()
        && network.spec.name == name
    {
        // The managers would accept the name, but this node's network would hide the new one.
        return Err(name_in_use(&name));
    }
    let rpc = v1::CreateNetworkRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
    };
    let response = app.shoald.control().create_network(rpc).await;
    response.map(tonic::Response::into_inner).map_err(|status| {
        let details = error_details(&status);
        match (details.code(), details.field.as_str()) {
            (ErrorCode::Conflict, "name") => name_in_use(&name),
            (ErrorCode::Conflict, field) if field.starts_with("subnets[") => {
                let phrase = "invalid pool request: Pool overlaps with other one on this address space";
                with_phrase(StatusCode::FORBIDDEN, phrase, status)
            }
            _ => status.into(),
        }
    })
}

pub(super) async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    if is_predefined(&reference) {
        let message = format!("{reference} is a pre-defined network and cannot be removed");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let summary = get(&app, &reference).await?;
    remove_network(&app, &summary.network).await?;
    stacks::remove_if_empty(&app, &summary.stack).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = match filters.values("until") {
        [] => None,
        [text] => Some(time::parse("until", text)?),
        _ => return Err(ApiError::bad_request("more than one until filter specified")),
    };
    let mut removed = Vec::new();
    for summary in all(&app).await? {
        let network = &summary.network;
        let spec = &summary.network.spec;
        let is_older = until.is_none_or(|until| network.meta.created_at.0 < until);
        let is_selected = is_older && filters.labels(&spec.labels) && !filters.excluded(&spec.labels);
        // Stopped containers need the links network, which their users cannot create again.
        let is_prunable = summary.is_unused && !spec.config_only && !links::is_links_network(spec);
        // Removal fails for a network that came into use in the meantime, which is kept.
        if is_selected && is_prunable && remove_network(&app, network).await.is_ok() {
            removed.push(spec.name.clone());
        }
    }
    let removed = Some(removed).filter(|removed| !removed.is_empty());
    Ok(json(&json!({ "NetworksDeleted": removed })))
}

async fn remove_network(app: &App, network: &Network) -> Result<(), ApiError> {
    let name = &network.spec.name;
    let id = &network.id;
    let rpc = v1::RemoveNetworkRequest {
        reference: id.to_string(),
        request_id: request_id(),
    };
    let Err(status) = app.shoald.control().remove_network(rpc).await else {
        return Ok(());
    };
    Err(match (error_details(&status).code(), network.spec.driver) {
        (ErrorCode::NotFound, _) => super::not_found(id.as_str()),
        (ErrorCode::InUse, NetworkDriver::Overlay) => with_phrase(
            StatusCode::BAD_REQUEST,
            &format!("network {id} is in use"),
            status,
        ),
        (ErrorCode::InUse, _) => {
            let phrase = format!("error while removing network: network {name} id {id} has active endpoints");
            with_phrase(StatusCode::FORBIDDEN, &phrase, status)
        }
        _ => status.into(),
    })
}

fn name_in_use(name: &str) -> ApiError {
    let message = format!("network with name {name} already exists");
    ApiError::new(StatusCode::CONFLICT, message)
}

/// Returns an error that starts with Docker's phrase and continues with the managers' explanation.
fn with_phrase(code: StatusCode, phrase: &str, status: tonic::Status) -> ApiError {
    ApiError::new(code, format!("{phrase}: {}", ApiError::from(status).message))
}
