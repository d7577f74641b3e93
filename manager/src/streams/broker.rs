//! Brings the two ends of a stream together: who asked, and the worker that dialled back.
//!
//! A stream's id is minted from an unguessable seed and counts once, for the node that was asked. A node
//! that does not dial back in time is reported, never waited for longer.

use super::others::Others;
use shoal_api::{
    limits::STREAM_CHUNKS,
    v1::{StreamDown, StreamRequest, StreamUp, stream_request::Request},
};
use shoal_core::model::{IdGen, NodeId, RequestId};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use tonic::{Status, Streaming};

/// A worker has a session open: it dials back within a round trip or something is wrong with it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Between looks for the session of a node that is reconnecting. Each look asks all other managers.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// Requests on their way into one session; more are refused, since nobody reads that many logs at once.
const REQUESTS: usize = 256;

/// Why a stream could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("node {node} has no session with any manager: it is down or cut off")]
    NotConnected { node: NodeId },
    #[error("node {node} has too many streams waiting")]
    Busy { node: NodeId },
    #[error("node {node} did not dial back within {patience:?}")]
    NoAnswer { node: NodeId, patience: Duration },
}

/// Shared by the dispatcher and the stream services; cheap to clone.
#[derive(Clone)]
pub struct Broker {
    inner: Arc<Mutex<Inner>>,
    patience: Duration,
    others: Option<Arc<Others>>,
}

struct Inner {
    ids: IdGen,
    nodes: BTreeMap<NodeId, mpsc::Sender<StreamRequest>>,
    waiting: BTreeMap<String, Waiting>,
}

struct Waiting {
    node: NodeId,
    pipe: oneshot::Sender<Pipe>,
    /// The request, once it was put into a session of this manager.
    sent: Option<StreamRequest>,
}

/// A stream to a worker.
pub(crate) struct Pipe {
    pub(crate) up: Streaming<StreamUp>,
    pub(crate) down: mpsc::Sender<Result<StreamDown, Status>>,
}

/// A stream that is waited for; forgotten when whoever asked has it, has waited enough or has gone.
struct Asked {
    broker: Broker,
    stream: String,
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.broker.lock().waiting.remove(&self.stream);
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({} nodes)", self.lock().nodes.len())
    }
}

impl Broker {
    /// `ids` must be seeded from the operating system's random source.
    pub fn new(ids: IdGen) -> Self {
        Self::with_patience(ids, PATIENCE)
    }

    pub(super) fn with_patience(ids: IdGen, patience: Duration) -> Self {
        let inner = Inner {
            ids,
            nodes: BTreeMap::new(),
            waiting: BTreeMap::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            patience,
            others: None,
        }
    }

    /// Nodes that have no session here are looked for on the other managers.
    #[must_use]
    pub(crate) fn with_others(self, others: Others) -> Self {
        let others = Some(Arc::new(others));
        Self { others, ..self }
    }

    /// What to ask of this node in its session; a later session takes the place of an earlier one.
    ///
    /// Requests that the earlier one may have lost are repeated. That is safe, since a stream's id counts once.
    pub fn requests_for(&self, node: &NodeId) -> mpsc::Receiver<StreamRequest> {
        let (sender, requests) = mpsc::channel(REQUESTS);
        let mut inner = self.lock();
        let unanswered = inner.waiting.values().filter(|waiting| waiting.node == *node);
        for request in unanswered.filter_map(|waiting| waiting.sent.clone()) {
            if sender.try_send(request).is_err() {
                break;
            }
        }
        inner.nodes.insert(node.clone(), sender);
        requests
    }

    /// Asks the node, through the manager that its session is with, and waits until it has dialled back.
    pub(crate) async fn open(&self, node: &NodeId, request: Request) -> Result<Pipe, OpenError> {
        let (asked, pipe) = self.expect(node);
        let request = StreamRequest {
            stream: asked.stream.clone(),
            request: Some(request),
            manager: String::new(),
        };
        self.ask(node, &request).await?;
        match timeout(self.patience, pipe).await {
            Ok(Ok(pipe)) => Ok(pipe),
            Ok(Err(_)) | Err(_) => Err(OpenError::NoAnswer {
                node: node.clone(),
                patience: self.patience,
            }),
        }
    }

    /// Puts the request into the node's session on any manager. Waits for a ready node that is between two sessions.
    async fn ask(&self, node: &NodeId, request: &StreamRequest) -> Result<(), OpenError> {
        let give_up = Instant::now() + self.patience;
        loop {
            let passed = self.pass_on(node, request.clone());
            let (Err(OpenError::NotConnected { .. }), Some(others)) = (&passed, &self.others) else {
                return passed;
            };
            if others.ask(node, request.clone()).await {
                return Ok(());
            }
            if !others.is_ready(node) || Instant::now() >= give_up {
                return passed;
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Says to a node whose session is here which stream to open.
    pub(crate) fn pass_on(&self, node: &NodeId, request: StreamRequest) -> Result<(), OpenError> {
        let mut inner = self.lock();
        let not_connected = || OpenError::NotConnected { node: node.clone() };
        let session = inner.nodes.get(node).ok_or_else(not_connected)?;
        match session.try_send(request.clone()) {
            Ok(()) => {
                if let Some(waiting) = inner.waiting.get_mut(&request.stream) {
                    waiting.sent = Some(request);
                }
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(_)) => Err(OpenError::Busy { node: node.clone() }),
            Err(mpsc::error::TrySendError::Closed(_)) => {
                inner.nodes.remove(node);
                Err(not_connected())
            }
        }
    }

    /// Makes a place for a stream that the node will dial back for.
    fn expect(&self, node: &NodeId) -> (Asked, oneshot::Receiver<Pipe>) {
        let mut inner = self.lock();
        let stream = RequestId::mint(&mut inner.ids).to_string();
        let (pipe, opened) = oneshot::channel();
        let waiting = Waiting {
            node: node.clone(),
            pipe,
            sent: None,
        };
        inner.waiting.insert(stream.clone(), waiting);
        let asked = Asked {
            broker: self.clone(),
            stream,
        };
        (asked, opened)
    }

    /// The worker's end has arrived. `None` if nobody waits for this stream from this node.
    pub(super) fn attach(
        &self,
        node: &NodeId,
        stream: &str,
        up: Streaming<StreamUp>,
    ) -> Option<mpsc::Receiver<Result<StreamDown, Status>>> {
        let mut inner = self.lock();
        // Another node's guess must not cost the rightful one its place.
        if inner
            .waiting
            .get(stream)
            .is_none_or(|waiting| waiting.node != *node)
        {
            return None;
        }
        let waiting = inner.waiting.remove(stream)?;
        let (down, received) = mpsc::channel(STREAM_CHUNKS);
        waiting.pipe.send(Pipe { up, down }).ok()?;
        Some(received)
    }

    #[cfg(test)]
    pub(super) fn is_waited_for(&self, stream: &str) -> bool {
        self.lock().waiting.contains_key(stream)
    }

    /// Every change under the lock is one insertion or removal, whole whatever its holder did next.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
