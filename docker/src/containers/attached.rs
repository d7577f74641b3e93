//! Clients at the streams of a container's program.
//!
//! `docker run` attaches before it starts the container, so that nothing the program writes is missed. Such a client waits here
//! until somebody starts it; the program then waits until the client is there.

use super::found::Found;
use crate::{
    answer::{Answer, empty},
    calls::App,
    execs::size,
    logs,
    refusal::Refusal,
    request::Request,
    session::{self, DetachKeys, Speaker, Wishes},
    shoald::Route,
};
use http::StatusCode;
use shoal_api::v1::{
    self, exec_request::Request as Said, logs_request::Of, object::Object, watch_response::Response,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::oneshot;

/// Who is at the streams of containers, or waits for their start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachments(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// By the container's id.
    waiting: BTreeMap<String, Vec<Client>>,
    speaking: BTreeMap<String, Speaker>,
    /// Sizes of terminals that were told before there was a program.
    sizes: BTreeMap<String, v1::TerminalSize>,
}

/// One that waits for a start.
#[derive(Debug)]
pub(super) struct Client(oneshot::Sender<v1::ContainerChanged>);

impl Client {
    pub(super) fn begin(self, started: &v1::ContainerChanged) {
        // One that has gone needs no start.
        drop(self.0.send(started.clone()));
    }
}

impl Attachments {
    /// What is inside is whole whatever its last holder did: every change is one assignment or insertion.
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Those that wait for this container.
    pub(super) fn take(&self, id: &str) -> Vec<Client> {
        let mut clients = self.inner().waiting.remove(id).unwrap_or_default();
        clients.retain(|client| !client.0.is_closed());
        clients
    }

    fn wait(&self, id: &str) -> oneshot::Receiver<v1::ContainerChanged> {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner();
        let waiting = inner.waiting.entry(id.to_owned()).or_default();
        waiting.retain(|client| !client.0.is_closed());
        waiting.push(Client(sender));
        receiver
    }
}

pub(super) async fn attach(app: App, mut request: Request) -> Result<Answer, Refusal> {
    let found = Found::get(&app, &request.name()).await?;
    let (spec, route) = (found.spec(), found.route());
    let replay = request.flag("logs");
    if !request.flag("stream") {
        let of = found.task_id().map(Of::Task);
        let of = of.ok_or_else(|| Refusal::bad("the container has written nothing: it was never started"))?;
        let pieces = logs::pieces(&app, &request, (of, route), (spec.tty, None)).await?;
        return Ok(session::played(&mut request, spec.tty, pieces));
    }
    let wishes = Wishes {
        stdin: request.flag("stdin") && spec.stdin_open,
        stdout: request.flag("stdout"),
        stderr: request.flag("stderr"),
        tty: spec.tty,
        detach: DetachKeys::parse(request.text("detachKeys"))?,
    };
    let id = found.id();
    let task = found.running_task().ok();
    if task.is_none() && !matches!(found, Found::Own(_)) {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("container {id} is not running"),
        ));
    }
    let Some(taken) = session::taken(&mut request, spec.tty) else {
        let task =
            task.ok_or_else(|| Refusal::new(StatusCode::CONFLICT, format!("container {id} is not running")))?;
        let (_, program) = open(&app, route, &id, (task, replay), &wishes).await?;
        return Ok(session::listened(program, wishes, |_| {}));
    };
    // Before the client hears that it is attached: it starts the container then.
    let start = task.is_none().then(|| app.attachments.wait(&id));
    let (answer, connection) = taken.split();
    tokio::spawn(async move {
        let Some(mut connection) = connection.await else {
            return;
        };
        let task = match start {
            None => task.map(|task| (task, replay)),
            Some(start) => match start.await {
                Ok(started) => ready(&app, &started).await.map(|task| (task, true)),
                Err(_) => None,
            },
        };
        let Some(task) = task else {
            // Why there is none, the start says.
            return connection.close().await;
        };
        match open(&app, route, &id, task, &wishes).await {
            Ok((speaker, program)) => {
                connection.talk(&speaker, program, wishes).await;
                app.attachments.inner().speaking.remove(&id);
                connection.close().await;
            }
            Err(refusal) => connection.refuse(&refusal, wishes.tty).await,
        }
    });
    Ok(answer)
}

/// Attaches to a task; with `replay` what it wrote before comes first.
async fn open(
    app: &App,
    route: Route,
    id: &str,
    (task, replay): (String, bool),
    wishes: &Wishes,
) -> Result<(Speaker, tonic::Streaming<v1::ExecResponse>), Refusal> {
    let size = app.attachments.inner().sizes.remove(id);
    let first = Said::Attach(v1::AttachStart {
        task,
        container: String::new(),
        options: Some(v1::AttachOptions {
            stdin: wishes.stdin,
            replay,
            size: size.filter(|_| wishes.tty),
        }),
    });
    let (speaker, outgoing) = session::open(first).await;
    let program = match route {
        Route::Manager => app.shoald.exec().attach(outgoing).await?.into_inner(),
        Route::Node => app.shoald.local().container_exec(outgoing).await?.into_inner(),
    };
    let mut inner = app.attachments.inner();
    inner.speaking.insert(id.to_owned(), speaker.clone());
    Ok((speaker, program))
}

/// The task of a start, once it waits for its client; nothing if it ended before.
pub(super) async fn ready(app: &App, started: &v1::ContainerChanged) -> Option<String> {
    let asked = v1::WatchRequest {
        kinds: vec![v1::Kind::Task.into()],
        services: vec![started.service.clone()],
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut changes = app.shoald.watch().watch(asked).await.ok()?.into_inner();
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

pub(super) async fn resize(app: App, request: Request) -> Result<Answer, Refusal> {
    let id = Found::get(&app, &request.name()).await?.id();
    let size = size(&request)?;
    let speaker = app.attachments.inner().speaking.get(&id).cloned();
    match speaker {
        Some(speaker) => drop(session::say(&speaker, Said::Resize(size)).await),
        None => drop(app.attachments.inner().sizes.insert(id, size)),
    }
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_is_told_of_the_start_and_who_left_is_forgotten() {
        let attachments = Attachments::default();
        let mut stays = attachments.wait("c");
        drop(attachments.wait("c"));
        let clients = attachments.take("c");
        assert_eq!(clients.len(), 1);
        let started = v1::ContainerChanged {
            first_task: 3,
            ..v1::ContainerChanged::default()
        };
        clients.into_iter().for_each(|client| client.begin(&started));
        assert_eq!(stays.try_recv().unwrap().first_task, 3);
        assert!(attachments.take("c").is_empty());
    }
}
