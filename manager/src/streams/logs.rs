//! `Logs.Stream`: streams the log lines of one task or of all tasks of a service, from the nodes where they
//! run.
//!
//! The nodes also name the logs that they keep of tasks which the store has forgotten.
//!
//! An unreachable node causes a notice instead of its lines and never fails the call. While following, new
//! tasks of the service are added as they appear, and a node that returns is read again.

mod cursor;
mod kept;
mod source;
mod task_log;

use super::{
    broker::StreamBroker,
    log_target::{self, LogTarget},
};
use crate::{
    access::CallScope,
    driver::{DriverHandle, LiveEvents, sleep_until_wall},
    routing::NodeRouter,
};
use shoal_api::{
    convert::{Details, status},
    limits::STREAM_CHUNKS,
    v1::{ErrorCode, LogCursor, LogOptions, LogsRequest, LogsResponse, TaskLines, logs_server::Logs},
};
use shoal_core::{
    MAX_LOG_CONTEXT, log_pattern,
    model::{NodeId, ServiceId, Slot, Task, TaskId, WallTime, containers},
    store::{Event, EventKind, Object, StoreView},
};
use source::LogSource;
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

/// Maximum number of logs read at once for a request that does not follow. Enough to keep all nodes
/// busy, while leaving capacity for other requests.
const MAX_CONCURRENT_STREAMS: usize = 64;

type LogSender = mpsc::Sender<Result<LogsResponse, Status>>;

#[derive(Clone, Debug)]
pub struct LogsService {
    handle: DriverHandle,
    broker: StreamBroker,
    nodes: NodeRouter,
}

impl LogsService {
    pub(crate) fn new(handle: DriverHandle, broker: StreamBroker, nodes: NodeRouter) -> Self {
        Self {
            handle,
            broker,
            nodes,
        }
    }
}

#[tonic::async_trait]
impl Logs for LogsService {
    type StreamStream = ReceiverStream<Result<LogsResponse, Status>>;

    async fn stream(&self, request: Request<LogsRequest>) -> Result<Response<Self::StreamStream>, Status> {
        let scope = CallScope::of(&request);
        let LogsRequest {
            of,
            options,
            cursors,
            include_removed,
        } = request.into_inner();
        let options = options.unwrap_or_default();
        check_options(&options)?;
        // Take the state and events from the same position, so that no task is missed or added twice.
        let subscription = self
            .handle
            .subscribe(None)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let view = subscription.view;
        let target = log_target::resolve(&scope, &view, of, include_removed);
        let target = target.map_err(|rejection| scope.lookup_error(rejection))?;
        let (output, received) = mpsc::channel(STREAM_CHUNKS);
        let is_shared = matches!(&target, LogTarget::Service(service) if service.spec.own.is_none());
        let mut reader = LogReader {
            handle: self.handle.clone(),
            source: Arc::new(LogSource::new(self.broker.clone(), is_shared)),
            cursors: cursors.into_iter().collect(),
            options,
            output,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_STREAMS)),
            added: BTreeSet::new(),
            last: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        match target {
            LogTarget::Removed { names, missing } => {
                let found = reader.add_removed_logs(&self.nodes, &view, names).await;
                if let (0, Some(rejection)) = (found, missing) {
                    return Err(scope.lookup_error(rejection));
                }
                tokio::spawn(async move { reader.drain().await });
            }
            LogTarget::Task(task) => {
                reader.add_task(&view, task);
                tokio::spawn(async move { reader.drain().await });
            }
            LogTarget::Service(service) => {
                let handle = self.handle.clone();
                let id = service.id.clone();
                let nodes = self.nodes.clone();
                tokio::spawn(async move {
                    if include_removed {
                        reader.add_kept_logs(&nodes, &view, &service).await;
                    }
                    for task in log_target::tasks_with_logs(&view, &id) {
                        reader.add_task(&view, task);
                    }
                    drop(view);
                    if reader.options.follow {
                        let until = reader.options.until.map(WallTime);
                        tokio::select! {
                            () = reader.follow(&handle, &id, subscription.live) => {}
                            () = sleep_until_wall(until) => {}
                        }
                    }
                    reader.drain().await;
                });
            }
        }
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

/// Where a log is.
struct Origin {
    node: NodeId,
    slot: Slot,
    /// `None` if the store has forgotten the task.
    task: Option<TaskId>,
}

struct LogReader {
    handle: DriverHandle,
    /// Where an interrupted request stopped, by task id.
    cursors: BTreeMap<String, LogCursor>,
    source: Arc<LogSource>,
    options: LogOptions,
    output: LogSender,
    permits: Arc<Semaphore>,
    added: BTreeSet<TaskId>,
    /// The newest task of each slot, and a channel that closes when its log has been forwarded.
    last: BTreeMap<Slot, (Option<TaskId>, oneshot::Receiver<()>)>,
    /// One reader per task. Dropping the set closes their streams.
    tasks: JoinSet<()>,
}

impl LogReader {
    fn add_task(&mut self, view: &StoreView, task: Arc<Task>) {
        if let Some(node) = task.node.clone()
            && self.added.insert(task.id.clone())
        {
            let head = batch_header(view, &task, self.options.details);
            self.add_log(
                view,
                Origin {
                    node,
                    slot: task.slot.clone(),
                    task: Some(task.id.clone()),
                },
                head,
            );
        }
    }

    fn add_log(&mut self, view: &StoreView, Origin { node, slot, task }: Origin, head: TaskLines) {
        // A followed stream of a task stays open, and would never release its permit.
        let permits = (!self.options.follow || task.is_none()).then(|| Arc::clone(&self.permits));
        // If the slot's previous task has terminated, forward its log before this one.
        let (end, ended) = oneshot::channel::<()>();
        let before = self.last.insert(slot, (task.clone(), ended));
        let has_ended = |id: &TaskId| view.task(id).is_none_or(|task| task.status.state.is_terminal());
        let before = before.filter(|(id, _)| id.as_ref().is_none_or(has_ended));
        let log = TaskLog {
            handle: self.handle.clone(),
            source: Arc::clone(&self.source),
            cursor: self.cursors.remove(&head.task),
            head,
            node,
            task,
            options: self.options.clone(),
            output: self.output.clone(),
            end: Some(end),
        };
        self.tasks.spawn(async move {
            if let Some((_, ended)) = before {
                // Nothing is ever sent; the channel closes when the previous reader finishes.
                drop(ended.await);
            }
            let _permit = match permits {
                Some(permits) => permits.acquire_owned().await.ok(),
                None => None,
            };
            log.forward().await;
        });
    }

    /// Adds tasks as they start, until the client disconnects or the service is removed. A standalone
    /// container is followed until it exits.
    async fn follow(&mut self, handle: &DriverHandle, service: &ServiceId, mut live: LiveEvents) {
        let output = self.output.clone();
        loop {
            let view = handle.view();
            if has_ended(&view, service) {
                // Add any remaining tasks from the state, since their events may not have been received yet.
                for task in log_target::tasks_with_logs(&view, service) {
                    self.add_task(&view, task);
                }
                return;
            }
            let events = tokio::select! {
                () = output.closed() => return self.tasks.abort_all(),
                // Reap finished readers to keep the set small.
                Some(_) = self.tasks.join_next(), if !self.tasks.is_empty() => continue,
                events = live.next() => events,
            };
            let Ok(events) = events else {
                let resubscribed = match handle.subscribe(None) {
                    Ok(resubscribed) => resubscribed,
                    Err(error) => {
                        // The client resumes with another manager, or with this one after its restart.
                        drop(output.send(Err(Status::unavailable(error.to_string()))).await);
                        return self.tasks.abort_all();
                    }
                };
                live = resubscribed.live;
                for task in log_target::tasks_with_logs(&resubscribed.view, service) {
                    self.add_task(&resubscribed.view, task);
                }
                continue;
            };
            for task in events.iter().filter_map(|event| task_with_logs(event, service)) {
                // A task that has just started is read from its first line.
                self.options.tail = None;
                self.add_task(&handle.view(), task);
            }
            for event in events.iter().filter(|event| event.kind == EventKind::Removed) {
                if let Object::Task(task) = &event.object {
                    self.added.remove(&task.id);
                }
            }
        }
    }

    /// Waits until all readers finish or the client disconnects.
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

/// Returns whether there is nothing more to follow: the service was removed, or it is a standalone container
/// that has stopped.
fn has_ended(view: &StoreView, service: &ServiceId) -> bool {
    let Some(service) = view.service(service) else {
        return true;
    };
    service.spec.own.is_some() && !containers::is_up(view, service)
}

/// Returns the event's task if it belongs to the service and may have logs.
fn task_with_logs(event: &Event, service: &ServiceId) -> Option<Arc<Task>> {
    match (&event.object, event.kind) {
        (Object::Task(task), EventKind::Created | EventKind::Updated)
            if task.service == *service && log_target::may_have_logs(task) =>
        {
            Some(Arc::clone(task))
        }
        _ => None,
    }
}

/// Returns the fields that accompany every batch of the task's lines.
fn batch_header(view: &StoreView, task: &Task, with_details: bool) -> TaskLines {
    let revision = if with_details {
        view.revision(&task.revision_key())
    } else {
        None
    };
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
            .map(|revision| revision.task.container.shown_labels())
            .unwrap_or_default(),
    }
}

/// Validates the options before any stream is opened.
fn check_options(options: &LogOptions) -> Result<(), Status> {
    let invalid =
        |field: &str, message: String| status(Details::new(ErrorCode::Invalid, message).with_field(field));
    if let Some(pattern) = &options.grep {
        log_pattern(pattern).map_err(|error| invalid("grep", error.to_string()))?;
    }
    if options.context > MAX_LOG_CONTEXT {
        return Err(invalid(
            "context",
            format!("expected at most {MAX_LOG_CONTEXT} lines"),
        ));
    }
    match (options.since, options.until) {
        (Some(since), Some(until)) if since > until => {
            Err(invalid("until", "expected a time after that of since".to_owned()))
        }
        _ => Ok(()),
    }
}
