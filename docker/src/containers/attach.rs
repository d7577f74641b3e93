//! Attaching clients to a container's standard streams.
//!
//! `docker run` attaches before it starts the container, so that no output is lost. This module parks such a
//! client until the start request arrives. The container's process then starts only once the client is
//! attached.

use super::resolve::ResolvedContainer;
use crate::{
    calls::App,
    error::ApiError,
    execs::terminal_size,
    logs,
    request::Request,
    response::{HttpResponse, empty},
    session::{self, AttachOptions, DetachKeys, StdinSender},
    shoald::Route,
    system::events::record,
};
use http::StatusCode;
use shoal_api::v1::{
    self, exec_request::Request as ExecInput, logs_request::Of, object::Object, watch_response::Response,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::oneshot;

/// Clients that are attached to a container or waiting for it to start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachments(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// Clients waiting for a container to start. All three maps are keyed by container id.
    waiting: BTreeMap<String, Vec<WaitingClient>>,
    senders: BTreeMap<String, StdinSender>,
    /// Terminal sizes received before the process started.
    sizes: BTreeMap<String, v1::TerminalSize>,
}

/// A client waiting for a container to start.
#[derive(Debug)]
pub(super) struct WaitingClient(oneshot::Sender<v1::ContainerChanged>);

impl WaitingClient {
    pub(super) fn notify_started(self, started: &v1::ContainerChanged) {
        // The client may have disconnected.
        drop(self.0.send(started.clone()));
    }
}

impl Attachments {
    /// Ignoring a poisoned lock is safe: each update is a single assignment or insertion.
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns the clients waiting for this container.
    pub(super) fn take(&self, id: &str) -> Vec<WaitingClient> {
        let mut clients = self.inner().waiting.remove(id).unwrap_or_default();
        clients.retain(|client| !client.0.is_closed());
        clients
    }

    fn wait(&self, id: &str) -> oneshot::Receiver<v1::ContainerChanged> {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner();
        let waiting = inner.waiting.entry(id.to_owned()).or_default();
        waiting.retain(|client| !client.0.is_closed());
        waiting.push(WaitingClient(sender));
        receiver
    }
}

pub(super) async fn attach(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let (spec, route) = (resolved.spec(), resolved.route());
    let replay = request.flag("logs");
    if !request.flag("stream") {
        let source = resolved.task_id().map(Of::Task);
        let source = source
            .ok_or_else(|| ApiError::bad_request("the container has no output: it was never started"))?;
        let chunks = logs::byte_stream(&app, &request, (source, route), (spec.tty, None)).await?;
        return Ok(session::replay_response(&mut request, spec.tty, chunks));
    }
    let options = AttachOptions {
        stdin: request.flag("stdin") && spec.stdin_open,
        stdout: request.flag("stdout"),
        stderr: request.flag("stderr"),
        tty: spec.tty,
        detach: DetachKeys::parse(request.text("detachKeys"))?,
    };
    let id = resolved.id();
    let task = resolved.running_task().ok();
    if task.is_none() && !matches!(resolved, ResolvedContainer::Standalone(_)) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("container {id} is not running"),
        ));
    }
    let Some(upgrade) = session::take_upgrade(&mut request, spec.tty) else {
        let task = task
            .ok_or_else(|| ApiError::new(StatusCode::CONFLICT, format!("container {id} is not running")))?;
        let (_, program) = open(&app, route, &id, (task, replay), &options).await?;
        return Ok(session::output_response(program, options, |_| {}));
    };
    // Register before responding, because the client starts the container as soon as it is attached.
    let start = task.is_none().then(|| app.attachments.wait(&id));
    let (response, connection) = upgrade.split();
    tokio::spawn(async move {
        let Some(mut connection) = connection.await else {
            return;
        };
        let task = match start {
            None => task.map(|task| (task, replay)),
            Some(start) => match start.await {
                Ok(started) => wait_for_task(&app, &started).await.map(|task| (task, true)),
                Err(_) => None,
            },
        };
        let Some(task) = task else {
            // The container did not start. Just close the connection: the client's start request reports the
            // error.
            return connection.close().await;
        };
        match open(&app, route, &id, task, &options).await {
            Ok((sender, program)) => {
                connection.relay(&sender, program, options).await;
                app.attachments.inner().senders.remove(&id);
                if connection.has_detached {
                    record::detached(&app, &id, None).await;
                }
                connection.close().await;
            }
            Err(error) => connection.fail(&error, options.tty).await,
        }
    });
    Ok(response)
}

/// Attaches to a task. With `replay`, its earlier output is sent first.
async fn open(
    app: &App,
    route: Route,
    id: &str,
    (task, replay): (String, bool),
    options: &AttachOptions,
) -> Result<(StdinSender, tonic::Streaming<v1::ExecResponse>), ApiError> {
    let size = app.attachments.inner().sizes.remove(id);
    let first = ExecInput::Attach(v1::AttachStart {
        task,
        container: String::new(),
        options: Some(v1::AttachOptions {
            stdin: options.stdin,
            replay,
            size: size.filter(|_| options.tty),
        }),
    });
    let (sender, outgoing) = session::open(first).await;
    let program = match route {
        Route::Manager => app.shoald.exec().attach(outgoing).await?.into_inner(),
        Route::Node => app.shoald.local().container_exec(outgoing).await?.into_inner(),
    };
    let mut inner = app.attachments.inner();
    inner.senders.insert(id.to_owned(), sender.clone());
    Ok((sender, program))
}

/// Waits until the task created by the start request `started` is ready for a client to attach. Returns its
/// id, or `None` if it ended first.
pub(super) async fn wait_for_task(app: &App, started: &v1::ContainerChanged) -> Option<String> {
    let rpc = v1::WatchRequest {
        kinds: vec![v1::Kind::Task.into()],
        services: vec![started.service.clone()],
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut changes = app.shoald.watch().watch(rpc).await.ok()?.into_inner();
    while let Some(change) = changes.message().await.ok()? {
        let objects: Vec<_> = match change.response? {
            Response::Snapshot(batch) => batch
                .objects
                .into_iter()
                .filter_map(|object| object.object)
                .collect(),
            Response::Events(batch) => batch
                .events
                .into_iter()
                .filter_map(|event| event.object?.object)
                .collect(),
            Response::SnapshotEnd(_) | Response::Resync(_) => Vec::new(),
        };
        for object in objects {
            let Object::Task(task) = object else { continue };
            let state = task
                .status
                .as_ref()
                .map_or(v1::TaskState::New, v1::TaskStatus::state);
            if task.sequence < started.first_task || state < v1::TaskState::Ready {
                continue;
            }
            return (state <= v1::TaskState::Running).then_some(task.id);
        }
    }
    None
}

pub(super) async fn resize(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let id = ResolvedContainer::get(&app, &request.name()).await?.id();
    let size = terminal_size(&request)?;
    let sender = app.attachments.inner().senders.get(&id).cloned();
    match sender {
        Some(sender) => drop(session::send(&sender, ExecInput::Resize(size)).await),
        None => drop(app.attachments.inner().sizes.insert(id, size)),
    }
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_waiting_clients_and_drops_closed_ones() {
        let attachments = Attachments::default();
        let mut stays = attachments.wait("c");
        drop(attachments.wait("c"));
        let clients = attachments.take("c");
        assert_eq!(clients.len(), 1);
        let started = v1::ContainerChanged {
            first_task: 3,
            ..v1::ContainerChanged::default()
        };
        clients
            .into_iter()
            .for_each(|client| client.notify_started(&started));
        assert_eq!(stays.try_recv().unwrap().first_task, 3);
        assert!(attachments.take("c").is_empty());
    }
}
