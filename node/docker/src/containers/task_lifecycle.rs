//! Lifecycle requests for the container of a service's task.
//!
//! As in Swarm, the node ends the container and the service replaces the task. No manager is needed.

use super::resolve::ResolvedContainer;
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty, json_lines},
};
use http::StatusCode;
use serde_json::json;
use shoal_api::v1;

/// Who controls a container's lifecycle.
pub(super) enum Owner {
    Service(ResolvedContainer),
    User(Box<v1::OwnContainer>),
}

/// Resolves the request's container.
pub(super) async fn resolve(app: &App, request: &Request) -> Result<Owner, ApiError> {
    match ResolvedContainer::get(app, &request.name()).await? {
        ResolvedContainer::Standalone(standalone) => Ok(Owner::User(standalone)),
        // A worker without a manager cannot change a standalone container, and this reports why.
        ResolvedContainer::Local(local) if !local.own.is_empty() => {
            let standalone = ResolvedContainer::get_standalone(app, &request.name()).await?;
            Ok(Owner::User(Box::new(standalone)))
        }
        task => Ok(Owner::Service(task)),
    }
}

/// Stops a container through its node, and returns 304 if it is not running.
pub(super) async fn stop(
    app: &App,
    resolved: &ResolvedContainer,
    options: v1::StopOptions,
) -> Result<HttpResponse, ApiError> {
    let Ok(container) = resolved.running_task() else {
        return Ok(empty(StatusCode::NOT_MODIFIED));
    };
    let rpc = v1::ContainerStopRequest {
        container,
        options: Some(options),
    };
    app.shoald.local().container_stop(rpc).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) fn start(task: &ResolvedContainer) -> Result<HttpResponse, ApiError> {
    task.running_task().map_err(|_ended| ended(task))?;
    Ok(empty(StatusCode::NOT_MODIFIED))
}

/// Stops the task, whose replacement is the restart.
pub(super) async fn restart(
    app: &App,
    task: &ResolvedContainer,
    options: v1::StopOptions,
) -> Result<HttpResponse, ApiError> {
    task.running_task().map_err(|_ended| ended(task))?;
    stop(app, task, options).await
}

/// Kills the task if `force` is set. The node removes the container of an ended task by itself.
pub(super) async fn remove(
    app: &App,
    task: &ResolvedContainer,
    force: bool,
) -> Result<HttpResponse, ApiError> {
    if task.running_task().is_ok() && !force {
        return Err(running_conflict(&task.name()));
    }
    stop(app, task, killing()).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) fn wait(app: &App, task: &ResolvedContainer) -> HttpResponse {
    let ended = match task {
        ResolvedContainer::Task(response) => {
            let task = response.task.as_ref().and_then(|summary| summary.task.as_ref());
            task.and_then(|task| task.status.as_ref()?.exit_code)
        }
        ResolvedContainer::Standalone(_) | ResolvedContainer::Local(_) => None,
    };
    let rpc = v1::ContainerWaitRequest {
        container: task.task_id().unwrap_or_default(),
    };
    let mut local = app.shoald.local();
    json_lines(futures::stream::once(async move {
        let code = match ended {
            Some(code) => Ok(code),
            None => local.container_wait(rpc).await.map(|exit| exit.into_inner().code),
        };
        match code {
            Ok(code) => json!({"StatusCode": code}),
            Err(status) => json!({"StatusCode": 125, "Error": {"Message": ApiError::from(status).message}}),
        }
    }))
}

/// Rejects a task's own id, so that `docker inspect TASK_ID`, which tries containers first, finds the task.
pub(super) fn reject_task_id(resolved: &ResolvedContainer, reference: &str) -> Result<(), ApiError> {
    let is_task_id = resolved.task_id().is_some_and(|task| task.starts_with(reference));
    let is_standalone = matches!(resolved, ResolvedContainer::Standalone(_));
    let is_name = matches!(resolved, ResolvedContainer::Local(local)
        if local.origin.as_ref().is_some_and(|origin| origin.container_name == reference));
    if is_task_id
        && !is_standalone
        && !is_name
        && !resolved.id().starts_with(reference)
        && resolved.name() != reference
    {
        Err(ApiError::not_found(format!("No such container: {reference}")))
    } else {
        Ok(())
    }
}

pub(super) fn killing() -> v1::StopOptions {
    v1::StopOptions {
        signal: Some("KILL".to_owned()),
        ..v1::StopOptions::default()
    }
}

pub(super) fn running_conflict(name: &str) -> ApiError {
    ApiError::conflict(format!(
        "cannot remove container \"/{name}\": container is running: stop the container before removing or force remove"
    ))
}

fn ended(task: &ResolvedContainer) -> ApiError {
    ApiError::conflict(format!(
        "container {} belongs to a task that has ended: its service starts a new one",
        task.name()
    ))
}
