//! Streams for logs, exec, attach and the node's local services.
//!
//! A manager requests a stream in the session, and the worker dials back to it. Each stream has its own
//! connection, so an unread log delays neither heartbeats nor other streams. Closing the connection cancels
//! the operation behind it.

mod attach;
pub(crate) mod direct;
mod exec;
mod local;
mod logs;

use crate::local::LocalService;
use crate::session::board::{Board, PostedReport};
use crate::session::dial::Dial;
use crate::tasks::clients::AttachedClients;
use crate::tasks::name::container_of;
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_api::limits::{MAX_MESSAGE_BYTES, STREAM_CHUNKS};
use shoal_api::v1::{self, stream_request::Request, stream_up::Up};
use shoal_core::error_chain;
use shoal_core::model::TaskId;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Maximum number of concurrent streams on a node. Each uses a connection and, for exec, a process.
const MAX_STREAMS: usize = 256;

/// How long the manager has to read the rest of a finished stream.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the streams that a manager requests. It is a trait so that sessions can be tested in isolation.
pub(crate) trait ServeStreams: Send + Sync + 'static {
    /// Serves one request in a background task, connecting to the manager at `address`.
    fn serve(&self, request: v1::StreamRequest, address: &str);
}

/// The implementation of `ServeStreams`. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Streams {
    dial: Arc<dyn Dial>,
    tasks: TaskStreams,
    local: LocalService,
    permits: Arc<Semaphore>,
    /// The daemon's main event loop. Streams must not run on the session's.
    executor: Handle,
}

/// Serves logs, exec and attach for this node's tasks, through a manager or directly.
#[derive(Clone)]
pub(crate) struct TaskStreams {
    pub(crate) board: Arc<Board>,
    /// Records attached clients for tasks that wait for one before starting. `None` while no worker is
    /// running.
    pub(crate) clients: Option<Arc<AttachedClients>>,
    pub(crate) runtime: Runtime,
}

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streams").finish_non_exhaustive()
    }
}

/// Both directions of an open stream.
pub(crate) struct OpenStream {
    up: mpsc::Sender<v1::StreamUp>,
    down: Incoming,
}

/// The source of a stream's input.
enum Incoming {
    Manager(Box<Streaming<v1::StreamDown>>),
    Direct(mpsc::Receiver<v1::StreamDown>),
}

impl Incoming {
    async fn message(&mut self) -> Result<Option<v1::StreamDown>, tonic::Status> {
        match self {
            Self::Manager(stream) => stream.message().await,
            Self::Direct(queue) => Ok(queue.recv().await),
        }
    }
}

/// The peer has disconnected.
#[derive(Debug)]
pub(crate) struct Disconnected;

impl Streams {
    pub(crate) fn new(
        dial: Arc<dyn Dial>,
        board: Arc<Board>,
        clients: Arc<AttachedClients>,
        runtime: Runtime,
        local: LocalService,
    ) -> Self {
        Self {
            dial,
            tasks: TaskStreams {
                board,
                clients: Some(clients),
                runtime,
            },
            local,
            permits: Arc::new(Semaphore::new(MAX_STREAMS)),
            executor: Handle::current(),
        }
    }

    /// Returns `None` if no caller waits for the stream: it has given up, or the request was a repeat.
    async fn attach(&self, stream_id: String, address: String) -> Result<Option<OpenStream>, String> {
        let connection = self
            .dial
            .dial_back(address)
            .await
            .map_err(|error| error_chain(&error))?;
        let mut client = v1::streams_client::StreamsClient::new(connection.channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (up, queue) = mpsc::channel(STREAM_CHUNKS);
        let hello = v1::StreamUp {
            up: Some(Up::Attached(v1::Attached { stream: stream_id })),
        };
        up.send(hello).await.map_err(|error| error.to_string())?;
        let down = match client.attach(ReceiverStream::new(queue)).await {
            Ok(down) => Incoming::Manager(Box::new(down.into_inner())),
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(None),
            Err(status) => return Err(status.message().to_owned()),
        };
        Ok(Some(OpenStream { up, down }))
    }
}

impl TaskStreams {
    fn posted(&self, task: &str) -> Option<PostedReport> {
        self.board.get(&task.parse().ok()?)
    }

    /// Returns the container that has a task's log. For a task that is no longer on this node, that is its
    /// first container (attempt 0). The ID of one of a task's containers stands for itself.
    fn log_container(&self, task: &str) -> Option<ContainerId> {
        if crate::tasks::name::parse_container_id(task).is_some() {
            return task.parse().ok();
        }
        let id: TaskId = task.parse().ok()?;
        match self.board.get(&id) {
            Some(posted) => Some(posted.container),
            None => container_of(&id, 0),
        }
    }
}

impl ServeStreams for Streams {
    fn serve(&self, request: v1::StreamRequest, address: &str) {
        let streams = self.clone();
        // Dial back to the manager that the user is connected to. By default that is the session's manager.
        let address = if request.manager.is_empty() {
            address.to_owned()
        } else {
            request.manager.clone()
        };
        self.executor.spawn(async move {
            let mut attached = match streams.attach(request.stream, address).await {
                Ok(Some(attached)) => attached,
                Ok(None) => return,
                Err(reason) => {
                    tracing::warn!(reason, "cannot dial back for a stream");
                    return;
                }
            };
            let permit = Arc::clone(&streams.permits).try_acquire_owned();
            let served = match (permit, request.request) {
                (Err(_), _) => {
                    let message = format!("{MAX_STREAMS} streams are open on this node already");
                    attached.fail(message, "close some of them").await
                }
                (Ok(_), Some(Request::Logs(logs))) => streams.tasks.logs(&mut attached, logs).await,
                (Ok(_), Some(Request::Exec(exec))) => streams.tasks.exec(&mut attached, exec).await,
                (Ok(_), Some(Request::Attach(attach))) => {
                    streams.tasks.attach_to(&mut attached, attach).await
                }
                (Ok(_), Some(Request::Local(_))) => streams.local(&mut attached).await,
                (Ok(_), None) => {
                    let message =
                        "this version of shoald does not support the kind of stream that was asked for"
                            .to_owned();
                    attached.fail(message, "upgrade the node").await
                }
            };
            match served {
                Ok(()) => attached.finish().await,
                Err(Disconnected) => tracing::debug!("the stream's reader disconnected"),
            }
        });
    }
}

impl OpenStream {
    /// Closes the stream and waits for the manager to close its side. Dropping it at once would lose data in
    /// flight.
    async fn finish(self) {
        let Self { up, mut down } = self;
        drop(up);
        let drained = async { while let Ok(Some(_)) = down.message().await {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("timed out waiting for the manager to close a stream");
        }
    }

    async fn send(&self, up: Up) -> Result<(), Disconnected> {
        self.up
            .send(v1::StreamUp { up: Some(up) })
            .await
            .or(Err(Disconnected))
    }

    async fn fail(&self, message: String, hint: &str) -> Result<(), Disconnected> {
        let failed = v1::StreamFailed {
            message,
            hint: hint.to_owned(),
        };
        self.send(Up::Failed(failed)).await
    }
}
