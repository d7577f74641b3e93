//! Connects containers to networks and disconnects them.

use super::get;
use crate::{
    calls::App,
    containers::{
        endpoint,
        resolve::{ResolvedContainer, local_reference},
    },
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty},
    shoald::request_id,
};
use http::StatusCode;
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_core::model::{DEFAULT_BRIDGE, INGRESS, NetworkDriver, NetworkMode, NetworkUse, Service};
use shoal_docker_json::Fields;

const HOST_CONFLICT: &str = "container cannot be disconnected from host network or connected to host network";
const NONE_CONFLICT: &str =
    "container cannot be connected to multiple networks with one of the networks in private (none) mode";

pub(crate) async fn connect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let mut fields = request.fields().await?;
    let resolved = named_container(&app, &mut fields).await?;
    let (id, service) = id_and_service(resolved)?;
    let mut used = endpoint(&name, fields.take("EndpointConfig")?)?;
    fields.finish()?;
    let is_overlay = match (name.as_str(), service.spec.task.container.network) {
        ("host", NetworkMode::Host) | ("none", NetworkMode::None) => return Ok(empty(StatusCode::OK)),
        ("host", _) => return Err(ApiError::bad_request(HOST_CONFLICT)),
        ("none", _) => return Err(ApiError::bad_request(NONE_CONFLICT)),
        (DEFAULT_BRIDGE, _) => false,
        _ => get(&app, &name).await?.network.spec.driver == NetworkDriver::Overlay,
    };
    used.network = stored_name(&name);
    let rpc = v1::ConnectContainerRequest {
        container: Some(local_reference(&id)),
        request_id: request_id(),
        network: Some(used.into()),
    };
    let connected = app.shoald.containers().connect_container(rpc).await;
    connected.map_err(|status| {
        if is_membership_conflict(&status) && !is_overlay {
            let container = &service.spec.name;
            let message = format!("endpoint with name {container} already exists in network {name}");
            ApiError::new(StatusCode::FORBIDDEN, message)
        } else {
            status.into()
        }
    })?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn disconnect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let mut fields = request.fields().await?;
    let resolved = named_container(&app, &mut fields).await?;
    let is_running = resolved.phase() == v1::ContainerPhase::Running;
    let (id, service) = id_and_service(resolved)?;
    // Docker needs `Force` for endpoints whose container or network is gone. Shoal has no such endpoints.
    fields.ignore(&["Force"]);
    fields.finish()?;
    let not_connected = || {
        let message = format!("container {id} is not connected to network {name}");
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    };
    match (name.as_str(), service.spec.task.container.network) {
        ("host", NetworkMode::Host) if is_running => return Err(ApiError::bad_request(HOST_CONFLICT)),
        // These modes have no endpoint to remove. As in Docker, the next start uses the same mode.
        ("host", NetworkMode::Host) | ("none", NetworkMode::None) => return Ok(empty(StatusCode::OK)),
        ("host" | "none", _) => return Err(not_connected()),
        _ => {}
    }
    let rpc = v1::DisconnectContainerRequest {
        container: Some(local_reference(&id)),
        request_id: request_id(),
        network: stored_name(&name),
    };
    let disconnected = app.shoald.containers().disconnect_container(rpc).await;
    disconnected.map_err(|status| {
        if is_membership_conflict(&status) {
            not_connected()
        } else {
            status.into()
        }
    })?;
    Ok(empty(StatusCode::OK))
}

/// Merges the network that a create request names in `NetworkMode`, which comes first, with its entry in
/// `EndpointsConfig`. Clients that copy an inspected container give one by id and the other by name.
pub(crate) async fn merge_primary(app: &App, uses: &mut Vec<NetworkUse>) {
    let [primary, others @ ..] = uses.as_slice() else {
        return;
    };
    if others.is_empty() {
        return;
    }
    // A missing network is reported when the container starts.
    let Ok(found) = get(app, &primary.network).await else {
        return;
    };
    let names = [found.network.id.as_str(), &found.network.spec.name];
    if let Some(index) = others
        .iter()
        .position(|used| names.contains(&used.network.as_str()))
    {
        let links = std::mem::take(&mut uses[0].links);
        uses[0] = uses.remove(index + 1);
        uses[0].links.extend(links);
    }
}

/// Resolves the `Container` of a request.
async fn named_container(app: &App, fields: &mut Fields) -> Result<v1::OwnContainer, ApiError> {
    match fields.take::<String>("Container")?.as_str() {
        "" => Err(ApiError::bad_request("invalid name or ID supplied: \"\"")),
        reference => ResolvedContainer::get_standalone(app, reference).await,
    }
}

/// Returns the id of a standalone container, and the service that stores it.
fn id_and_service(resolved: v1::OwnContainer) -> Result<(String, Service), ApiError> {
    Ok((resolved.id, resolved.service.unwrap_or_default().try_into()?))
}

/// Returns the name to send. The default network is stored as `ingress`.
fn stored_name(name: &str) -> String {
    if name == DEFAULT_BRIDGE { INGRESS } else { name }.to_owned()
}

/// Returns whether the container is already connected, or already disconnected. Other conflicts name a field.
fn is_membership_conflict(status: &tonic::Status) -> bool {
    let details = error_details(status);
    details.code() == ErrorCode::Conflict && details.field.is_empty()
}
