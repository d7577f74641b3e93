//! `container:NAME` as a network, PID or IPC mode.
//!
//! The name is replaced with the container's id at creation, so that a rename does not affect it.

use super::{
    document::{IMAGE_ID, text},
    resolve::ResolvedContainer,
};
use crate::{calls::App, error::ApiError};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1;

/// Replaces the names in a `HostConfig` with ids.
pub(super) async fn resolve(app: &App, host: &mut Value) -> Result<(), ApiError> {
    for key in ["NetworkMode", "PidMode", "IpcMode"] {
        if let Some(name) = text(&host[key]).strip_prefix("container:") {
            let other = ResolvedContainer::get(app, name)
                .await
                .map_err(super::create::not_the_image)?;
            host[key] = format!("container:{}", other.id()).into();
        }
    }
    Ok(())
}

/// Checks before a start that the namespaces can be joined. The managers would wait for that, but Docker's
/// clients expect an error.
pub(super) async fn check_start(app: &App, container: &v1::OwnContainer) -> Result<(), ApiError> {
    if container.phase() == v1::ContainerPhase::Running {
        return Ok(());
    }
    check_owners(app, &stored_host_config(container)).await
}

async fn check_owners(app: &App, host: &Value) -> Result<(), ApiError> {
    let owner = |key: &str| text(&host[key]).strip_prefix("container:");
    if let Some(id) = owner("NetworkMode")
        && ResolvedContainer::get(app, id).await?.running_task().is_err()
    {
        let message = format!("cannot join network of a non running container: {id}");
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    for (key, kind) in [("PidMode", "PID"), ("IpcMode", "IPC")] {
        let Some(id) = owner(key) else { continue };
        let failed = |reason: String| {
            let message = format!("failed to join {kind} namespace: {reason}");
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
        };
        let other = ResolvedContainer::get(app, id)
            .await
            .map_err(|error| failed(error.message))?;
        if other.running_task().is_err() {
            return Err(failed(format!("container {id} is not running")));
        }
        if let ("IpcMode", ResolvedContainer::Standalone(other)) = (key, &other)
            && matches!(text(&stored_host_config(other)["IpcMode"]), "private" | "none")
        {
            return Err(failed(format!(
                "container {id}: non-shareable IPC (hint: use IpcMode:shareable for the donor container)"
            )));
        }
    }
    Ok(())
}

/// Returns the `HostConfig` that this API completed for a container, or null.
fn stored_host_config(container: &v1::OwnContainer) -> Value {
    let standalone = container
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref()?.own.as_ref());
    let stored =
        standalone.and_then(|standalone| serde_json::from_str::<Value>(&standalone.created_with).ok());
    let stored = stored.filter(|stored| stored[IMAGE_ID].is_string());
    stored
        .map(|mut stored| stored["HostConfig"].take())
        .unwrap_or_default()
}
