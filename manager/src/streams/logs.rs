//! `Logs.Stream`: the lines of one task or of all tasks of a service, from wherever they run.
//!
//! A node that cannot be reached costs its own lines and a notice, never the answer. While following, new
//! tasks of the service are taken in as they come, and a node that returns is read again.

mod cursor;
mod task_log;

use super::{
    broker::Broker,
    refused,
    tail::{self, Target},
};
use crate::driver::{Handle, Live, wall_reached};
use shoal_api::{
    convert::{Details, status},
    limits::STREAM_CHUNKS,
    v1::{
        ErrorCode, LogCursor, LogOptions, LogsRequest, LogsResponse, TaskLines, logs_request,
        logs_server::Logs,
    },
};
use shoal_core::{
    containers, log_pattern,
    model::{ServiceId, Slot, Task, TaskId, WallTime},
    store::{Event, EventKind, Object, StoreView},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use task_log::TaskLog;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Streams to workers that one request opens at a time when it does not follow: enough to keep all nodes
/// busy, few enough that a request for a large service leaves room for others.
const AT_A_TIME: usize = 16;

type Output = mpsc::Sender<Result<LogsResponse, Status>>;

#[derive(Clone, Debug)]
pub struct LogsService {
    handle: Handle,
    broker: Broker,
}

impl LogsService {
    pub fn new(handle: Handle, broker: Broker) -> Self {
        Self { handle, broker }
    }
}

#[tonic::async_trait]
impl Logs for LogsService {
    type StreamStream = ReceiverStream<Result<LogsResponse, Status>>;

    async fn stream(&self, request: Request<LogsRequest>) -> Result<Response<Self::StreamStream>, Status> {
        let LogsRequest { of, options, cursors } = request.into_inner();
        let options = options.unwrap_or_default();
        check(&options)?;
        let reference = match of {
            Some(logs_request::Of::Service(reference) | logs_request::Of::Task(reference)) => reference,
            None => String::new(),
        };
        // State and events from one point on: no task is missed or taken twice.
        let subscription = self
            .handle
            .subscribe(None)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let view = subscription.view;
        let target = tail::target(&view, &reference).map_err(refused)?;
        let (output, received) = mpsc::channel(STREAM_CHUNKS);
        let mut reader = Reader {
            handle: self.handle.clone(),
            broker: self.broker.clone(),
            cursors: cursors.into_iter().collect(),
            options,
            output,
            places: Arc::new(Semaphore::new(AT_A_TIME)),
            taken: BTreeSet::new(),
            last: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        match target {
            Target::Task(task) => {
                reader.take(&view, task);
                tokio::spawn(async move { reader.drain().await });
            }
            Target::Service(service) => {
                for task in tail::speakers(&view, &service.id) {
                    reader.take(&view, task);
                }
                let (handle, id) = (self.handle.clone(), service.id.clone());
                tokio::spawn(async move {
                    if reader.options.follow {
                        let until = reader.options.until.map(WallTime);
                        tokio::select! {
                            () = reader.follow(&handle, &id, subscription.live) => {}
                            () = wall_reached(until) => {}
                        }
                    }
                    reader.drain().await;
                });
            }
        }
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

struct Reader {
    handle: Handle,
    /// Where an interrupted request stopped, by task id.
    cursors: BTreeMap<String, LogCursor>,
    broker: Broker,
    options: LogOptions,
    output: Output,
    places: Arc<Semaphore>,
    taken: BTreeSet<TaskId>,
    /// The last task of each slot, and the end of its reader.
    last: BTreeMap<Slot, (TaskId, oneshot::Receiver<()>)>,
    /// One per task; dropped together, which ends the streams behind them.
    tasks: JoinSet<()>,
}

impl Reader {
    fn take(&mut self, view: &StoreView, task: Arc<Task>) {
        if !self.taken.insert(task.id.clone()) {
            return;
        }
        // A stream that is followed stays open: it must not hold the place of another.
        let places = (!self.options.follow).then(|| Arc::clone(&self.places));
        // The lines of a task that was restarted come before those of the one that took its place.
        let (end, ended) = oneshot::channel::<()>();
        let before = self.last.insert(task.slot.clone(), (task.id.clone(), ended));
        let has_ended = |id: &TaskId| view.task(id).is_none_or(|task| task.status.state.is_terminal());
        let before = before.filter(|(id, _)| has_ended(id));
        let log = TaskLog {
            handle: self.handle.clone(),
            broker: self.broker.clone(),
            head: head(view, &task, self.options.details),
            cursor: self.cursors.remove(task.id.as_str()),
            task,
            options: self.options.clone(),
            output: self.output.clone(),
            end: Some(end),
        };
        self.tasks.spawn(async move {
            if let Some((_, ended)) = before {
                // Nothing is ever sent: it ends with its reader.
                drop(ended.await);
            }
            let _place = match places {
                Some(places) => places.acquire_owned().await.ok(),
                None => None,
            };
            log.forward().await;
        });
    }

    /// Takes in tasks as they come to speak, until the client or the service has gone. A container of a node's own is followed
    /// to its end.
    async fn follow(&mut self, handle: &Handle, service: &ServiceId, mut live: Live) {
        let output = self.output.clone();
        loop {
            let view = handle.view();
            if has_ended(&view, service) {
                // The state may be ahead of the events.
                for task in tail::speakers(&view, service) {
                    self.take(&view, task);
                }
                return;
            }
            let events = tokio::select! {
                () = output.closed() => return self.tasks.abort_all(),
                // Finished readers are taken out as they end, so that the set stays as small as it can be.
                Some(_) = self.tasks.join_next(), if !self.tasks.is_empty() => continue,
                events = live.next() => events,
            };
            let Ok(events) = events else {
                let anew = match handle.subscribe(None) {
                    Ok(anew) => anew,
                    Err(error) => {
                        // The client resumes with another manager, or with this one after its restart.
                        drop(output.send(Err(Status::unavailable(error.to_string()))).await);
                        return self.tasks.abort_all();
                    }
                };
                live = anew.live;
                for task in tail::speakers(&anew.view, service) {
                    self.take(&anew.view, task);
                }
                continue;
            };
            for task in events.iter().filter_map(|event| speaking(event, service)) {
                // A task that has just begun to speak is read from its first line.
                self.options.tail = None;
                self.take(&handle.view(), task);
            }
        }
    }

    /// Waits for all readers, or for the client to go.
    async fn drain(mut self) {
        let output = self.output.clone();
        loop {
            tokio::select! {
                () = output.closed() => return,
                ended = self.tasks.join_next() => if ended.is_none() { return },
            }
        }
    }
}

/// Will no task speak any more, unless somebody starts one?
fn has_ended(view: &StoreView, service: &ServiceId) -> bool {
    let Some(service) = view.service(service) else {
        return true;
    };
    service.spec.own.is_some() && !containers::is_up(view, service)
}

/// The task of an event, if it is the service's and may have spoken.
fn speaking(event: &Event, service: &ServiceId) -> Option<Arc<Task>> {
    match (&event.object, event.kind) {
        (Object::Task(task), EventKind::Created | EventKind::Updated)
            if task.service == *service && tail::may_have_spoken(task) =>
        {
            Some(Arc::clone(task))
        }
        _ => None,
    }
}

/// What stands before every batch of the task's lines.
fn head(view: &StoreView, task: &Task, with_details: bool) -> TaskLines {
    let revision = view.revision(&task.revision_key()).filter(|_| with_details);
    let node = task.node.as_ref().and_then(|id| view.node(id));
    TaskLines {
        task: task.id.to_string(),
        service_name: view
            .service(&task.service)
            .map(|service| service.spec.name.clone())
            .unwrap_or_default(),
        slot: Some(task.slot.clone().into()),
        node: task.node.as_ref().map(ToString::to_string).unwrap_or_default(),
        node_name: node
            .and_then(|node| node.description.as_ref())
            .map(|description| description.hostname.clone())
            .unwrap_or_default(),
        lines: Vec::new(),
        cursor: None,
        details: revision
            .map(|revision| revision.task.container.labels.clone())
            .unwrap_or_default(),
    }
}

/// Refuses what no node could carry out, before anything is opened.
fn check(options: &LogOptions) -> Result<(), Status> {
    let refuse =
        |field: &str, message: String| status(Details::of(ErrorCode::Invalid, message).with_field(field));
    if let Some(pattern) = &options.grep {
        log_pattern(pattern).map_err(|error| refuse("grep", error.to_string()))?;
    }
    match (options.since, options.until) {
        (Some(since), Some(until)) if since > until => {
            Err(refuse("until", "expected a time after that of since".to_owned()))
        }
        _ => Ok(()),
    }
}
