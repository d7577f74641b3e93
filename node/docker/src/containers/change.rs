//! Handlers that modify a container: start, stop, rename, remove and others.
//!
//! Managers respond once a change is committed, but Docker clients expect it to have taken effect, so these
//! handlers wait for that.

use super::{
    links, mounts, names,
    resolve::{ResolvedContainer, local_reference},
    sharing,
    task_lifecycle::{self, Owner},
    users,
};
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty, json_lines},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::json;
use shoal_api::{
    convert::error_details,
    v1::{self, ContainerCondition},
};
use shoal_core::model::ServiceSpec;

/// Shell exit codes for a command that is not executable or not found. Clients exit with the same codes.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// Waits until the container meets `condition`.
pub(super) async fn wait_for(
    app: &App,
    id: &str,
    condition: ContainerCondition,
) -> Result<v1::OwnContainer, ApiError> {
    let rpc = v1::WaitContainerRequest {
        container: Some(local_reference(id)),
        condition: condition.into(),
    };
    let mut responses = match app.shoald.containers().wait_container(rpc).await {
        Ok(responses) => responses.into_inner(),
        // A container with `AutoRemove` may already be gone.
        Err(status) if status.code() == tonic::Code::NotFound => {
            return Ok(v1::OwnContainer {
                removed: true,
                ..v1::OwnContainer::default()
            });
        }
        Err(status) => return Err(status.into()),
    };
    let response = responses.message().await?;
    response.ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "lost the connection to the manager",
        )
    })
}

pub(super) async fn start(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = match task_lifecycle::resolve(&app, &request).await? {
        Owner::User(standalone) => *standalone,
        Owner::Service(task) => return task_lifecycle::start(&task),
    };
    let result = start_standalone(&app, &resolved).await;
    // As in Docker, a container with `--rm` that cannot start is removed. Its client waits for that. After a
    // lost connection, the container may have started.
    let is_refused = |error: &ApiError| error.status != StatusCode::SERVICE_UNAVAILABLE;
    let spec = resolved
        .service
        .and_then(|service| ServiceSpec::try_from(service.spec?).ok());
    if result.as_ref().is_err_and(is_refused) && spec.is_some_and(|spec| spec.lifecycle.is_removed_at_end) {
        force_remove(&app, &resolved.id).await;
    }
    result
}

async fn start_standalone(app: &App, resolved: &v1::OwnContainer) -> Result<HttpResponse, ApiError> {
    let lock = app.attachments.lock_start(&resolved.id).await;
    links::check_targets(app, resolved).await?;
    sharing::check_start(app, resolved).await?;
    crate::plugins::check_start(app, resolved).await?;
    let clients = app.attachments.take(&resolved.id);
    let rpc = v1::StartContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        awaits_client: !clients.is_empty(),
    };
    let started = app.shoald.containers().start_container(rpc).await?.into_inner();
    drop(lock);
    if !started.changed {
        if let Some(task) = &resolved.task
            && super::is_paused(app, &task.id).await?
        {
            return Err(ApiError::conflict(
                "cannot start a paused container, try unpause instead",
            ));
        }
        return Ok(empty(StatusCode::NOT_MODIFIED));
    }
    for client in clients {
        client.notify_started(&started);
    }
    until_started(app, &resolved.id).await
}

/// Answers a request to start a container. As in Docker, one whose ports cannot be bound does not stay running.
async fn until_started(app: &App, id: &str) -> Result<HttpResponse, ApiError> {
    let ran = wait_for(app, id, ContainerCondition::Started).await?;
    if let Some(reason) = start_error(&ran) {
        return Err(start_failure(&reason));
    }
    let wait = ran.task.and_then(|task| task.wait);
    let Some(wait) = wait.filter(|wait| wait.code() == v1::WaitCode::PortTaken) else {
        return Ok(empty(StatusCode::NO_CONTENT));
    };
    let rpc = v1::StopContainerRequest {
        container: Some(local_reference(id)),
        request_id: request_id(),
        options: Some(v1::StopOptions {
            grace_ns: Some(1_000_000_000),
            signal: None,
        }),
    };
    app.shoald.containers().stop_container(rpc).await?;
    wait_for(app, id, ContainerCondition::NotRunning).await?;
    let message = format!("driver failed programming external connectivity: {}", wait.detail);
    Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message))
}

/// Returns why the last task's process failed to start, including the phrases that Docker clients match.
fn start_error(container: &v1::OwnContainer) -> Option<String> {
    let status = container.task.as_ref()?.status.as_ref()?;
    let has_run = status.pid.is_some() || status.started.is_some();
    if container.removed || has_run || status.state() <= v1::TaskState::Running {
        return None;
    }
    let reason = status.error.clone().unwrap_or_else(|| status.message.clone());
    let phrase = match status.exit_code {
        Some(NOT_FOUND) => "executable file not found in $PATH",
        Some(NOT_EXECUTABLE) => "permission denied",
        _ => "",
    };
    Some(if reason.contains(phrase) {
        reason
    } else {
        format!("{reason}: {phrase}")
    })
}

fn start_failure(reason: &str) -> ApiError {
    let error = ApiError::rephrased(reason).filter(|error| error.status != StatusCode::NOT_FOUND);
    error.unwrap_or_else(|| ApiError::bad_request(reason))
}

async fn force_remove(app: &App, id: &str) {
    let rpc = v1::RemoveContainerRequest {
        container: Some(local_reference(id)),
        request_id: request_id(),
        force: true,
    };
    // The managers may already have removed it.
    drop(app.shoald.containers().remove_container(rpc).await);
}

fn stop_options(request: &Request) -> Result<v1::StopOptions, ApiError> {
    let seconds: Option<i64> = request.number("t")?;
    // -1 means no timeout.
    let grace = seconds.map(|seconds| {
        u64::try_from(seconds).map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000_000_000))
    });
    Ok(v1::StopOptions {
        grace_ns: grace,
        signal: Some(request.text("signal").to_owned()).filter(|signal| !signal.is_empty()),
    })
}

pub(super) async fn stop(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = match task_lifecycle::resolve(&app, &request).await? {
        Owner::User(standalone) => *standalone,
        Owner::Service(task) => return task_lifecycle::stop(&app, &task, stop_options(&request)?).await,
    };
    let rpc = v1::StopContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        options: Some(stop_options(&request)?),
    };
    let stopped = app.shoald.containers().stop_container(rpc).await?.into_inner();
    if !stopped.changed {
        // An earlier stop may still be waiting for the process, with a longer timeout.
        let container = ResolvedContainer::Standalone(Box::new(resolved.clone()));
        if container.running_task().is_err() {
            return Ok(empty(StatusCode::NOT_MODIFIED));
        }
        // The process may have exited meanwhile. If it survives, the wait below fails.
        drop(task_lifecycle::stop(&app, &container, stop_options(&request)?).await);
    }
    wait_for(&app, &resolved.id, ContainerCondition::NotRunning).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn restart(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = match task_lifecycle::resolve(&app, &request).await? {
        Owner::User(standalone) => *standalone,
        Owner::Service(task) => return task_lifecycle::restart(&app, &task, stop_options(&request)?).await,
    };
    sharing::check_start(&app, &resolved).await?;
    crate::plugins::check_start(&app, &resolved).await?;
    let rpc = v1::StopContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        options: Some(stop_options(&request)?),
    };
    let started = app.shoald.containers().restart_container(rpc).await?.into_inner();
    for client in app.attachments.take(&resolved.id) {
        client.notify_started(&started);
    }
    until_started(&app, &resolved.id).await
}

pub(super) async fn kill(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let signal = request.text("signal").to_owned();
    let is_kill = matches!(
        signal.to_ascii_uppercase().as_str(),
        "" | "9" | "KILL" | "SIGKILL"
    );
    let standalone = match &resolved {
        ResolvedContainer::Standalone(standalone) => Some(standalone),
        ResolvedContainer::Task(_) | ResolvedContainer::Local(_) => None,
    };
    let is_restarting = standalone.is_some_and(|found| found.phase() == v1::ContainerPhase::Restarting);
    let container = match resolved.running_task() {
        Ok(container) => container,
        Err(_) if is_restarting && is_kill => String::new(),
        Err(error) => {
            let name = request.name();
            return Err(ApiError::conflict(format!(
                "cannot kill container: {name}: {}",
                error.message
            )));
        }
    };
    if !is_kill {
        let rpc = v1::ContainerKillRequest { container, signal };
        app.shoald.local().container_kill(rpc).await?;
    } else if let Some(standalone) = standalone {
        // Stop through the managers, which also cancels a restart that is due.
        let rpc = v1::StopContainerRequest {
            container: Some(local_reference(&standalone.id)),
            request_id: request_id(),
            options: Some(task_lifecycle::killing()),
        };
        if !app
            .shoald
            .containers()
            .stop_container(rpc)
            .await?
            .into_inner()
            .changed
        {
            // An earlier stop is still waiting for the process. If it survives, the wait below fails.
            drop(task_lifecycle::stop(&app, &resolved, task_lifecycle::killing()).await);
        }
        wait_for(&app, &standalone.id, ContainerCondition::NotRunning).await?;
    } else {
        task_lifecycle::stop(&app, &resolved, task_lifecycle::killing()).await?;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn pause(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ResolvedContainer::get(&app, &request.name())
        .await?
        .running_task()?;
    app.shoald
        .local()
        .container_pause(v1::ContainerPauseRequest { container })
        .await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn unpause(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ResolvedContainer::get(&app, &request.name())
        .await?
        .running_task()?;
    app.shoald
        .local()
        .container_unpause(v1::ContainerUnpauseRequest { container })
        .await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn rename(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get_standalone(&app, &request.name()).await?;
    let rpc = v1::RenameContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        name: names::check_rename(&resolved, request.text("name"))?.to_owned(),
    };
    app.shoald.containers().rename_container(rpc).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = match task_lifecycle::resolve(&app, &request).await? {
        Owner::User(standalone) => *standalone,
        Owner::Service(task) => return task_lifecycle::remove(&app, &task, request.flag("force")).await,
    };
    mounts::keep_anonymous(&app, &resolved.id, request.flag("v")).await?;
    let rpc = v1::RemoveContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        force: request.flag("force"),
    };
    let removed = app.shoald.containers().remove_container(rpc).await;
    let id = resolved.id.clone();
    let container = ResolvedContainer::Standalone(Box::new(resolved));
    removed.map_err(|status| match error_details(&status).code() {
        v1::ErrorCode::InUse => task_lifecycle::running_conflict(&container.name()),
        _ => status.into(),
    })?;
    // Disconnect the clients that wait for a start.
    drop(app.attachments.take(&id));
    if let Ok(container) = container.running_task() {
        // Clients reuse the container's ports at once, and a manager of release 0.4 does not wait for the exit.
        drop(
            app.shoald
                .local()
                .container_wait(v1::ContainerWaitRequest { container })
                .await,
        );
    }
    if request.flag("v") {
        users::remove_anonymous_volumes(&app, &id).await?;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Handles `docker wait`. Sends the response headers immediately, and the body when the container exits.
pub(super) async fn wait(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let condition = match request.text("condition") {
        "" | "not-running" => ContainerCondition::NotRunning,
        "next-exit" => ContainerCondition::NextExit,
        "removed" => ContainerCondition::Removed,
        other => return Err(ApiError::bad_request(format!("invalid condition: {other:?}"))),
    };
    let resolved = match task_lifecycle::resolve(&app, &request).await? {
        Owner::User(standalone) => *standalone,
        Owner::Service(task) => return Ok(task_lifecycle::wait(&app, &task)),
    };
    let rpc = |condition: ContainerCondition| v1::WaitContainerRequest {
        container: Some(local_reference(&resolved.id)),
        condition: condition.into(),
    };
    let mut containers = app.shoald.containers();
    let mut responses = containers.wait_container(rpc(condition)).await?.into_inner();
    // For `not-running`, also wait for the next exit: a container that its policy restarts at once has exited
    // too.
    let other = match condition {
        ContainerCondition::NotRunning => ContainerCondition::NextExit,
        condition => condition,
    };
    let mut others = containers.wait_container(rpc(other)).await?.into_inner();
    let end = async move {
        let response = tokio::select! {
            response = responses.message() => response,
            response = others.message() => response,
        };
        match response {
            Ok(Some(end)) => json!({"StatusCode": end.awaited_exit_code()}),
            Ok(None) => {
                json!({"StatusCode": 125, "Error": {"Message": "lost the connection to the manager"}})
            }
            Err(status) => json!({"StatusCode": 125, "Error": {"Message": ApiError::from(status).message}}),
        }
    };
    Ok(json_lines(futures::stream::once(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_error_uses_docker_phrases() {
        let container = |exit_code, pid, state: v1::TaskState| v1::OwnContainer {
            task: Some(v1::Task {
                status: Some(v1::TaskStatus {
                    state: state.into(),
                    error: Some("nope: no such program".to_owned()),
                    exit_code,
                    pid,
                    ..v1::TaskStatus::default()
                }),
                ..v1::Task::default()
            }),
            ..v1::OwnContainer::default()
        };
        let failed = v1::TaskState::Failed;
        let missing = start_error(&container(Some(127), None, failed)).unwrap();
        assert_eq!(
            missing,
            "nope: no such program: executable file not found in $PATH"
        );
        assert_eq!(
            start_error(&container(None, None, failed)).unwrap(),
            "nope: no such program"
        );
        assert_eq!(start_error(&container(Some(127), Some(7), failed)), None);
        assert_eq!(start_error(&container(None, None, v1::TaskState::Running)), None);
    }
}
