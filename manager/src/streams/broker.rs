//! Connects the two ends of a stream: the requesting caller and the worker that dials back.
//!
//! A stream id is unguessable, single-use and valid only for the requested node. The request is repeated until the
//! node dials back. If it does not do so in time, the caller gets an error.

use super::peer_managers::PeerManagers;
use shoal_api::{
    limits::STREAM_CHUNKS,
    v1::{StreamDown, StreamRequest, StreamUp, stream_request::Request},
};
use shoal_core::model::{IdGen, NodeId, RequestId};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use tonic::{Status, Streaming};

/// The dial-back timeout. A healthy worker with an open session responds within a round trip.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The retry interval while looking for the session of a reconnecting node. Each attempt queries all other
/// managers.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The delay before an unanswered request is repeated. It doubles each time, to spare a cluster that is only slow.
const FIRST_REPEAT_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of queued requests per session. More are rejected; no client reads that many logs at once.
const MAX_QUEUED_REQUESTS: usize = 256;

/// The reason why a stream could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenStreamError {
    #[error("node {node} has no session with any manager: it is down or cut off")]
    NotConnected { node: NodeId },
    #[error("node {node} has too many streams waiting")]
    Busy { node: NodeId },
    #[error("node {node} did not dial back within {dial_timeout:?}")]
    Timeout { node: NodeId, dial_timeout: Duration },
}

/// The stream broker, shared by the dispatcher and the stream services. Cheap to clone.
#[derive(Clone)]
pub struct StreamBroker {
    inner: Arc<Mutex<Inner>>,
    dial_timeout: Duration,
    others: Option<Arc<PeerManagers>>,
}

struct Inner {
    ids: IdGen,
    nodes: BTreeMap<NodeId, mpsc::Sender<StreamRequest>>,
    pending: BTreeMap<String, PendingStream>,
}

struct PendingStream {
    node: NodeId,
    pipe: oneshot::Sender<WorkerPipe>,
}

/// A stream to a worker.
pub(crate) struct WorkerPipe {
    pub(crate) up: Streaming<StreamUp>,
    pub(crate) down: mpsc::Sender<Result<StreamDown, Status>>,
}

/// Unregisters a pending stream when the caller receives it, times out or is cancelled.
struct PendingGuard {
    broker: StreamBroker,
    stream: String,
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.broker.lock().pending.remove(&self.stream);
    }
}

impl fmt::Debug for StreamBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({} nodes)", self.lock().nodes.len())
    }
}

impl StreamBroker {
    /// Creates a broker. `ids` must be seeded from the OS random source.
    pub fn new(ids: IdGen) -> Self {
        Self::with_timeout(ids, DIAL_BACK_TIMEOUT)
    }

    pub(super) fn with_timeout(ids: IdGen, dial_timeout: Duration) -> Self {
        let inner = Inner {
            ids,
            nodes: BTreeMap::new(),
            pending: BTreeMap::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            dial_timeout,
            others: None,
        }
    }

    /// Enables looking for a node's session on the other managers.
    #[must_use]
    pub(crate) fn with_others(self, others: PeerManagers) -> Self {
        let others = Some(Arc::new(others));
        Self { others, ..self }
    }

    /// Returns the stream requests for a node's session, replacing any earlier session.
    pub fn requests_for(&self, node: &NodeId) -> mpsc::Receiver<StreamRequest> {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        self.lock().nodes.insert(node.clone(), sender);
        requests
    }

    /// Sends a request through the manager that has the node's session, and waits for the node to dial back.
    pub(crate) async fn open(&self, node: &NodeId, request: Request) -> Result<WorkerPipe, OpenStreamError> {
        let (guard, pipe) = self.register(node);
        let request = StreamRequest {
            stream: guard.stream.clone(),
            request: Some(request),
            manager: String::new(),
        };
        self.send_request(node, &request).await?;
        let opened = tokio::select! {
            opened = timeout(self.dial_timeout, pipe) => opened,
            never = self.repeat(node, &request) => match never {},
        };
        match opened {
            Ok(Ok(pipe)) => Ok(pipe),
            Ok(Err(_)) | Err(_) => Err(OpenStreamError::Timeout {
                node: node.clone(),
                dial_timeout: self.dial_timeout,
            }),
        }
    }

    /// Sends the request to the node's session, on whichever manager has it. Retries while the node is
    /// reconnecting: it has no session but is not marked down.
    async fn send_request(&self, node: &NodeId, request: &StreamRequest) -> Result<(), OpenStreamError> {
        let deadline = Instant::now() + self.dial_timeout;
        loop {
            let result = self.send_local(node, request.clone());
            let (Err(OpenStreamError::NotConnected { .. }), Some(others)) = (&result, &self.others) else {
                return result;
            };
            if others.forward(node, request.clone()).await {
                return Ok(());
            }
            if !others.is_ready(node) || Instant::now() >= deadline {
                return result;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Repeats the request through every manager. A session that accepted it may be dead: after a power loss, a
    /// manager keeps the old session while the node opens one with another manager. A repeat is safe because a stream
    /// id is single-use.
    async fn repeat(&self, node: &NodeId, request: &StreamRequest) -> Infallible {
        let mut delay = FIRST_REPEAT_DELAY;
        loop {
            sleep(delay).await;
            delay *= 2;
            // An error is not final, because an earlier copy may still arrive.
            drop(self.send_local(node, request.clone()));
            if let Some(others) = &self.others {
                others.forward(node, request.clone()).await;
            }
        }
    }

    /// Sends a stream request to a node whose session is on this manager.
    pub(crate) fn send_local(&self, node: &NodeId, request: StreamRequest) -> Result<(), OpenStreamError> {
        let mut inner = self.lock();
        let not_connected = || OpenStreamError::NotConnected { node: node.clone() };
        let session = inner.nodes.get(node).ok_or_else(not_connected)?;
        match session.try_send(request) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(OpenStreamError::Busy { node: node.clone() }),
            Err(mpsc::error::TrySendError::Closed(_)) => {
                inner.nodes.remove(node);
                Err(not_connected())
            }
        }
    }

    /// Registers a pending stream for the node to dial back.
    fn register(&self, node: &NodeId) -> (PendingGuard, oneshot::Receiver<WorkerPipe>) {
        let mut inner = self.lock();
        let stream = RequestId::mint(&mut inner.ids).to_string();
        let (pipe, opened) = oneshot::channel();
        let pending = PendingStream {
            node: node.clone(),
            pipe,
        };
        inner.pending.insert(stream.clone(), pending);
        let guard = PendingGuard {
            broker: self.clone(),
            stream,
        };
        (guard, opened)
    }

    /// Hands the worker's end to the caller. Returns `None` if no caller is waiting for this stream from this
    /// node.
    pub(super) fn attach(
        &self,
        node: &NodeId,
        stream: &str,
        up: Streaming<StreamUp>,
    ) -> Option<mpsc::Receiver<Result<StreamDown, Status>>> {
        let mut inner = self.lock();
        // Check the node before removing the entry, so that another node that guesses the id cannot cancel
        // the stream.
        if inner
            .pending
            .get(stream)
            .is_none_or(|pending| pending.node != *node)
        {
            return None;
        }
        let pending = inner.pending.remove(stream)?;
        let (down, received) = mpsc::channel(STREAM_CHUNKS);
        pending.pipe.send(WorkerPipe { up, down }).ok()?;
        Some(received)
    }

    #[cfg(test)]
    pub(super) fn is_pending(&self, stream: &str) -> bool {
        self.lock().pending.contains_key(stream)
    }

    /// Locks the state. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
