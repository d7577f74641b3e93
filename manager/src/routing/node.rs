//! Handles calls addressed to a single node by forwarding them to its worker. Workers may be unreachable, so
//! the manager asks the worker to open a stream to it.
//!
//! The stream carries an HTTP/2 connection, so every kind of call works as if it were made to the node
//! directly. The connection is cached for a while, since calls to a node tend to come in bursts.

use crate::{driver::DriverHandle, services::read_error_status, streams::StreamBroker};
use futures::TryStreamExt as _;
use http::{HeaderName, Request, Response, header::HOST};
use http_body_util::{BodyStream, StreamBody};
use hyper_util::rt::TokioIo;
use shoal_api::{
    call::{SendError, SharedChannel},
    convert::{Details, HINT_RETRY, refusal_details, status},
    forward::FORWARD_PORT_PATH,
    limits::{CHUNK_BYTES, MAX_MESSAGE_BYTES},
    v1::{
        ErrorCode, LocalStreamRequest, StreamDown, StreamUp, local_client::LocalClient, stream_down::Down,
        stream_request, stream_up::Up,
    },
};
use shoal_core::{model::NodeId, store::resolve};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::Future,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf},
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::{
    Status, Streaming,
    body::Body,
    transport::{Channel, Endpoint, Uri},
};
use tower::Service;

/// The metadata key that selects the node: an id, a host name or an id prefix.
pub(crate) const NODE_HEADER: HeaderName = HeaderName::from_static("shoal-node");

/// How long an unused connection to a node is cached.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Routes calls to nodes. Clones share the connections.
#[derive(Clone, Debug)]
pub(crate) struct NodeRouter {
    /// The default target if a call names no node.
    own: NodeId,
    handle: DriverHandle,
    broker: StreamBroker,
    connections: Arc<Connections>,
}

#[derive(Debug, Default)]
struct Connections(Mutex<BTreeMap<NodeId, NodeConnection>>);

#[derive(Clone, Debug)]
struct NodeConnection {
    channel: SharedChannel,
    last_used: Instant,
}

impl NodeRouter {
    pub(crate) fn new(own: NodeId, handle: DriverHandle, broker: StreamBroker) -> Self {
        Self {
            own,
            handle,
            broker,
            connections: Arc::default(),
        }
    }

    /// Returns this manager's node.
    pub(crate) fn own(&self) -> &NodeId {
        &self.own
    }

    /// Drops the cached connections. Each holds a stream open, which would delay the manager's shutdown.
    pub(crate) fn close_idle(&self) {
        self.connections.lock().clear();
    }

    /// Drops the cached connection to a node that does not respond. Its host may have restarted.
    pub(crate) fn disconnect(&self, node: &NodeId) {
        self.connections.lock().remove(node);
    }

    /// Returns a client of a node's `Local` service, for this manager's own calls.
    pub(crate) fn client(&self, node: &NodeId) -> LocalClient<NodeChannel> {
        LocalClient::new(NodeChannel {
            nodes: self.clone(),
            node: node.clone(),
        })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(super) async fn route(&self, mut request: Request<Body>) -> Response<Body> {
        let named = request.headers_mut().remove(NODE_HEADER);
        request.headers_mut().remove(HOST);
        let reference = named.as_ref().map(|name| name.to_str().unwrap_or_default());
        match self.forward(reference, request).await {
            Ok(response) => response,
            Err(error) => error.into_http(),
        }
    }

    /// Returns the node that a call's header names, if it is a worker.
    pub(super) async fn named_worker(&self, headers: &http::HeaderMap) -> Option<NodeId> {
        let name = headers
            .get(NODE_HEADER)?
            .to_str()
            .ok()
            .filter(|it| *it != "self")?;
        let id = self.resolve_node(name).await.ok()?;
        (self.handle.view().node(&id)?.spec.role == shoal_core::model::Role::Worker).then_some(id)
    }

    /// Resolves a node reference. Tries the local state first, which works without a leader, and catches up
    /// with the leader before reporting that the node does not exist.
    async fn resolve_node(&self, reference: &str) -> Result<NodeId, Status> {
        if let Ok(node) = resolve::node(&self.handle.view(), reference) {
            return Ok(node.id.clone());
        }
        let view = self.handle.read_index().await;
        let view = view.map_err(|error| read_error_status(&error))?;
        let found = resolve::node(&view, reference).map_err(|error| status(refusal_details(error)));
        Ok(found?.id.clone())
    }

    async fn forward(
        &self,
        reference: Option<&str>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let node = match reference {
            None | Some("self") => self.own.clone(),
            Some(reference) => self.resolve_node(reference).await?,
        };
        // A client that stops reading would use up the flow-control window of a shared connection.
        let is_shared = request.uri().path() != FORWARD_PORT_PATH;
        let cached = if is_shared {
            self.connections.lock().get_mut(&node).map(|cached| {
                cached.last_used = Instant::now();
                cached.channel.clone()
            })
        } else {
            None
        };
        let failure = Arc::default();
        let open = async {
            let channel = SharedChannel::new(connect(&self.broker, &node, Arc::clone(&failure)).await?);
            if is_shared {
                self.cache(&node, channel.clone());
            }
            Ok(channel)
        };
        let response = SharedChannel::send(cached, open, request.map(without_empty_frames)).await;
        response.map_err(|error| {
            self.disconnect(&node);
            let reason = match error {
                SendError::Connect(status) => return status,
                SendError::Broken(reason) => reason,
            };
            let failure = failure.lock().unwrap_or_else(PoisonError::into_inner).take();
            status(failure.unwrap_or_else(|| {
                let view = self.handle.view();
                let name = view.node(&node).map_or(node.as_str(), |node| node.name());
                let message = format!("the connection to node {name} broke: {reason}");
                Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY)
            }))
        })
    }

    fn cache(&self, node: &NodeId, channel: SharedChannel) {
        let connection = NodeConnection {
            channel,
            last_used: Instant::now(),
        };
        if self.connections.lock().insert(node.clone(), connection).is_none() {
            tokio::spawn(evict_when_idle(Arc::clone(&self.connections), node.clone()));
        }
    }
}

/// Removes the empty frame with which a client ends its stream. It would be forwarded as an ordinary frame, and the `h2`
/// crate closes a connection after 100 of those.
fn without_empty_frames(body: Body) -> Body {
    let frames = BodyStream::new(body)
        .try_filter(|frame| std::future::ready(frame.data_ref().is_none_or(|data| !data.is_empty())));
    Body::new(StreamBody::new(frames))
}

/// Opens a connection to a node's `Local` service that no other call shares.
pub(crate) async fn connect_to_node(broker: &StreamBroker, node: &NodeId) -> Result<Channel, Status> {
    connect(broker, node, Arc::default()).await
}

/// A tower service that sends every call to one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeChannel {
    nodes: NodeRouter,
    node: NodeId,
}

impl Service<Request<Body>> for NodeChannel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { nodes, node } = self.clone();
        Box::pin(async move {
            let response = nodes.forward(Some(node.as_str()), request).await;
            Ok(response.unwrap_or_else(Status::into_http))
        })
    }
}

impl Connections {
    /// Locks the map. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeConnection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Evicts the node's connection once it is idle. Calls in progress keep it open, but new calls do not use it.
async fn evict_when_idle(connections: Arc<Connections>, node: NodeId) {
    loop {
        let last_used = connections
            .lock()
            .get(&node)
            .map(|connection| connection.last_used);
        let Some(last_used) = last_used else { return };
        if last_used.elapsed() >= IDLE_TIMEOUT {
            connections.lock().remove(&node);
            return;
        }
        sleep_until(last_used + IDLE_TIMEOUT).await;
    }
}

/// Creates an HTTP/2 client on a stream to a worker.
async fn connect(
    broker: &StreamBroker,
    node: &NodeId,
    failure: Arc<Mutex<Option<Details>>>,
) -> Result<Channel, Status> {
    let local = stream_request::Request::Local(LocalStreamRequest {});
    let pipe = broker.open(node, local).await?;
    let (ours, theirs) = tokio::io::duplex(CHUNK_BYTES);
    let (reader, writer) = tokio::io::split(theirs);
    tokio::spawn(copy_from_node(pipe.up, writer, failure));
    tokio::spawn(copy_to_node(reader, pipe.down));
    let mut ours = Some(ours);
    let connector = tower::service_fn(move |_: Uri| {
        let stream = ours.take().map(TokioIo::new);
        async move { stream.ok_or_else(|| io::Error::other("the stream to the node has ended")) }
    });
    Endpoint::from_static("http://node.shoal")
        .connect_with_connector(connector)
        .await
        .map_err(|error| Status::unavailable(error.to_string()))
}

async fn copy_from_node(
    mut up: Streaming<StreamUp>,
    mut writer: WriteHalf<DuplexStream>,
    failure: Arc<Mutex<Option<Details>>>,
) {
    while let Ok(Some(message)) = up.message().await {
        match message.up {
            Some(Up::Stdout(bytes)) if writer.write_all(&bytes).await.is_err() => return,
            Some(Up::Failed(failed)) => {
                let details = Details::new(ErrorCode::Unavailable, failed.message).with_hint(failed.hint);
                *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(details);
                break;
            }
            Some(_) | None => {}
        }
    }
    // The client side may have closed first.
    drop(writer.shutdown().await);
}

async fn copy_to_node(mut reader: ReadHalf<DuplexStream>, down: mpsc::Sender<Result<StreamDown, Status>>) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = reader.read(&mut chunk).await {
        let stdin = Down::Stdin(chunk[..length].to_vec());
        if down.send(Ok(StreamDown { down: Some(stdin) })).await.is_err() {
            return;
        }
    }
}
