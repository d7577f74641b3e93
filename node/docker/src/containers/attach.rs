//! Attaching clients to a container's standard streams.
//!
//! `docker run` attaches before it starts the container, so that no output is lost. This module parks such a
//! client until the start request arrives. The container's process then starts only once the client is
//! attached.

use super::{is_paused, resolve::ResolvedContainer};
use crate::{
    calls::App,
    error::ApiError,
    execs::terminal_size,
    logs,
    request::Request,
    response::{HttpResponse, empty, stream},
    session::{self, AttachOptions, DetachKeys, PendingUpgrade, Program, StdinSender},
    shoald::Route,
    system::events::record,
};
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use http::StatusCode;
use shoal_api::v1::{
    self, exec_request::Request as ExecInput, logs_request::Of, object::Object, watch_response::Response,
};
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};
use tokio::sync::{OwnedMutexGuard, oneshot};

/// Clients that are attached to a container or waiting for it to start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachments(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// Clients waiting for a container to start. All maps are keyed by container id.
    waiting: BTreeMap<String, Vec<WaitingClient>>,
    senders: BTreeMap<String, tokio::sync::mpsc::WeakSender<v1::ExecRequest>>,
    /// Terminal sizes received before the process started.
    sizes: BTreeMap<String, v1::TerminalSize>,
    start_locks: BTreeMap<String, Weak<tokio::sync::Mutex<()>>>,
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

    /// Excludes other starts of a container, including the one that only prepares its files.
    pub(super) async fn lock_start(&self, id: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let locks = &mut self.inner().start_locks;
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(id).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(id.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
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
    let upgrade = session::take_upgrade(&mut request, resolved.spec().tty);
    serve(app, request, resolved, (upgrade, false)).await
}

pub(super) async fn attach_websocket(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let upgrade = session::take_websocket(&mut request)?;
    serve(app, request, resolved, (Some(upgrade), true)).await
}

async fn serve(
    app: App,
    request: Request,
    resolved: ResolvedContainer,
    (upgrade, is_websocket): (Option<PendingUpgrade>, bool),
) -> Result<HttpResponse, ApiError> {
    let spec = resolved.spec();
    let route = resolved.route();
    let id = resolved.id();
    // Before API 1.42, a WebSocket carried all streams.
    let wants = |name| request.flag(name) || is_websocket && request.version() < (1, 42);
    let options = AttachOptions {
        stdin: wants("stdin") && spec.stdin_open && upgrade.is_some(),
        stdout: wants("stdout"),
        stderr: wants("stderr"),
        tty: spec.tty,
        detach: DetachKeys::parse(request.text("detachKeys"))?,
        keeps_stdin: keeps_stdin(&resolved),
        unframed: is_websocket,
    };
    let task = resolved.running_task();
    let replay = request.flag("logs");
    let follow = request.flag("stream");
    if let Ok(task) = &task
        && is_paused(&app, task).await?
    {
        let name = request.name();
        return Err(ApiError::conflict(format!(
            "container {name} is paused, unpause the container before attach"
        )));
    }
    // A running container's session replays its own output.
    let has_log = replay && (request.flag("stdout") || request.flag("stderr")) && !(follow && task.is_ok());
    let log: BoxStream<'static, io::Result<Bytes>> = match resolved.task_id() {
        Some(last) if has_log => {
            let format = (spec.tty || is_websocket, None);
            logs::byte_stream(&app, &request, (Of::Task(last), route), format)
                .await?
                .boxed()
        }
        _ => futures::stream::empty().boxed(),
    };
    if !follow {
        return Ok(session::replay_response(upgrade, log));
    }
    let source = match task {
        Ok(task) => Source::Running(task, replay),
        // Register before responding, because the client starts the container as soon as it is attached.
        Err(_) if matches!(resolved, ResolvedContainer::Standalone(_)) => {
            Source::NextRun(app.attachments.wait(&id))
        }
        Err(error) => return Err(error),
    };
    let Some(upgrade) = upgrade else {
        let output = async move {
            match connect(&app, (route, &id), source, &options).await {
                Ok(Some((sender, program))) => {
                    // The session lasts as long as its sender.
                    let program = program.inspect(move |_| drop(sender.clone())).boxed();
                    session::output_chunks(program, options).boxed()
                }
                Ok(None) => futures::stream::empty().boxed(),
                Err(error) => futures::stream::iter([Err(io::Error::other(error.message))]).boxed(),
            }
        };
        return Ok(stream(
            logs::RAW,
            log.chain(futures::stream::once(output).flatten()),
        ));
    };
    let (response, connection) = upgrade.split();
    tokio::spawn(async move {
        if let Some(mut connection) = connection.await {
            connection.write_stream(log).await;
            relay(&app, connection, (route, &id), source, options).await;
        }
    });
    Ok(response)
}

/// The run that a client attaches to.
enum Source {
    /// A task, and whether its earlier output is sent first.
    Running(String, bool),
    NextRun(oneshot::Receiver<v1::ContainerChanged>),
}

/// Returns whether the container was created through this API without `StdinOnce`.
fn keeps_stdin(resolved: &ResolvedContainer) -> bool {
    resolved
        .created_with()
        .is_some_and(|body| body["StdinOnce"] != true)
}

async fn relay(
    app: &App,
    mut connection: session::Connection,
    container: (Route, &str),
    source: Source,
    options: AttachOptions,
) {
    match connect(app, container, source, &options).await {
        Ok(Some((sender, program))) => {
            connection.relay(&sender, program, options).await;
            if connection.has_detached {
                record::detached(app, container.1, None).await;
            }
            connection.close().await;
        }
        // The client's start request reports why the container did not start.
        Ok(None) => connection.close().await,
        Err(error) => connection.fail(&error, options.tty || options.unframed).await,
    }
}

/// Attaches to a run once it exists. Returns `None` if the container is removed or fails to start.
async fn connect(
    app: &App,
    (route, id): (Route, &str),
    source: Source,
    options: &AttachOptions,
) -> Result<Option<(StdinSender, Program)>, ApiError> {
    let (task, replay) = match source {
        Source::Running(task, replay) => (Some(task), replay),
        Source::NextRun(start) => match start.await {
            Ok(started) => (wait_for_task(app, &started).await, true),
            Err(_removed) => (None, false),
        },
    };
    let Some(task) = task else {
        return Ok(None);
    };
    let size = app.attachments.inner().sizes.remove(id);
    let options = v1::AttachOptions {
        stdin: options.stdin,
        replay,
        size: if options.tty { size } else { None },
    };
    let (sender, program) = open(app, route, task, options).await?;
    let senders = &mut app.attachments.inner().senders;
    senders.retain(|_, sender| sender.strong_count() > 0);
    senders.insert(id.to_owned(), sender.downgrade());
    Ok(Some((sender, program)))
}

async fn open(
    app: &App,
    route: Route,
    task: String,
    options: v1::AttachOptions,
) -> Result<(StdinSender, Program), ApiError> {
    let first = ExecInput::Attach(v1::AttachStart {
        task,
        container: String::new(),
        options: Some(options),
    });
    let (sender, outgoing) = session::open(first).await;
    let program = match route {
        Route::Manager => app.shoald.exec().attach(outgoing).await?,
        Route::Node => app.shoald.local().container_exec(outgoing).await?,
    };
    Ok((sender, program.into_inner().boxed()))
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
    let size = terminal_size(&request)?;
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let id = resolved.id();
    let sender = app
        .attachments
        .inner()
        .senders
        .get(&id)
        .and_then(|sender| sender.upgrade());
    let is_awaited = app.attachments.inner().waiting.contains_key(&id);
    match (sender, resolved.running_task()) {
        (Some(sender), _) => drop(session::send(&sender, ExecInput::Resize(size)).await),
        (None, Ok(task)) if resolved.spec().tty => {
            let options = v1::AttachOptions {
                size: Some(size),
                ..v1::AttachOptions::default()
            };
            // The first message confirms the size.
            let (_sender, mut program) = open(&app, resolved.route(), task, options).await?;
            program.next().await.transpose()?;
        }
        (None, Ok(_)) => {}
        (None, Err(_)) if is_awaited => drop(app.attachments.inner().sizes.insert(id, size)),
        (None, Err(error)) => return Err(error),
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
