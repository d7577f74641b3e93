//! Calls that only one node can answer: passed on to its worker, which serves them on a stream that it opens.
//!
//! The stream carries an HTTP/2 connection, so that every kind of call works as if the node had been asked directly. It is
//! kept for a while, since calls to a node seldom come alone.

use crate::{
    driver::Handle,
    services::read_failed,
    streams::{Broker, Pipe},
};
use http::{HeaderName, Request, Response, header::HOST};
use hyper_util::rt::TokioIo;
use shoal_api::{
    convert::{Details, HINT_RETRY, refusal_details, status},
    limits::{CHUNK_BYTES, MAX_MESSAGE_BYTES},
    v1::{
        ErrorCode, LocalStreamRequest, StreamDown, StreamUp, local_client::LocalClient, stream_down::Down,
        stream_request, stream_up::Up,
    },
};
use shoal_core::{model::NodeId, resolve};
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
use tower::{Service, ServiceExt as _};

/// The metadata that names the node: an id, a host name or a prefix of an id.
const NODE: HeaderName = HeaderName::from_static("shoal-node");

/// How long an unused connection to a node is kept.
const KEPT: Duration = Duration::from_secs(30);

/// Cheap to clone; clones share the connections.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    /// Answers where no node is named.
    own: NodeId,
    handle: Handle,
    broker: Broker,
    connections: Arc<Connections>,
}

#[derive(Debug, Default)]
struct Connections(Mutex<BTreeMap<NodeId, NodeConnection>>);

#[derive(Clone, Debug)]
struct NodeConnection {
    channel: Channel,
    /// Why the node ended the stream, if it said so.
    failure: Arc<Mutex<Option<Details>>>,
    used: Instant,
}

impl Nodes {
    pub(crate) fn new(own: NodeId, handle: Handle, broker: Broker) -> Self {
        Self {
            own,
            handle,
            broker,
            connections: Arc::default(),
        }
    }

    /// The node of this manager.
    pub(crate) fn own(&self) -> &NodeId {
        &self.own
    }

    /// Drops the cached connections. Each holds a stream open, which would delay the manager's shutdown.
    pub(crate) fn close_idle(&self) {
        self.connections.lock().clear();
    }

    /// A client of one node's own services, for this manager's own questions.
    pub(crate) fn client(&self, node: &NodeId) -> LocalClient<OneNode> {
        LocalClient::new(OneNode {
            nodes: self.clone(),
            node: node.clone(),
        })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(super) async fn ask(&self, mut request: Request<Body>) -> Response<Body> {
        let named = request.headers_mut().remove(NODE);
        request.headers_mut().remove(HOST);
        let reference = named.as_ref().map(|name| name.to_str().unwrap_or_default());
        match self.pass_on(reference, request).await {
            Ok(answer) => answer,
            Err(refusal) => refusal.into_http(),
        }
    }

    /// Known nodes are reached without a leader; that there is none of a name, only the newest state can say.
    async fn find(&self, reference: &str) -> Result<NodeId, Status> {
        if let Ok(node) = resolve::node(&self.handle.view(), reference) {
            return Ok(node.id.clone());
        }
        let view = self.handle.read_index().await;
        let view = view.map_err(|error| read_failed(&error))?;
        let found = resolve::node(&view, reference).map_err(|refusal| status(refusal_details(refusal)));
        Ok(found?.id.clone())
    }

    async fn pass_on(
        &self,
        reference: Option<&str>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let node = match reference {
            None | Some("self") => self.own.clone(),
            Some(reference) => self.find(reference).await?,
        };
        let mut connection = self.connection(&node).await?;
        let answer = match connection.channel.ready().await {
            Ok(channel) => channel.call(request).await,
            Err(error) => Err(error),
        };
        answer.map_err(|error| {
            self.connections.lock().remove(&node);
            let failure = connection
                .failure
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            let lost = || {
                let message = format!("the connection to node {node} broke: {error}");
                Details::of(ErrorCode::Unavailable, message).with_hint(HINT_RETRY)
            };
            status(failure.unwrap_or_else(lost))
        })
    }

    async fn connection(&self, node: &NodeId) -> Result<NodeConnection, Status> {
        if let Some(kept) = self.connections.lock().get_mut(node) {
            kept.used = Instant::now();
            return Ok(kept.clone());
        }
        let local = stream_request::Request::Local(LocalStreamRequest {});
        let pipe = self.broker.open(node, local).await?;
        let failure = Arc::default();
        let channel = over(pipe, Arc::clone(&failure)).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let connection = NodeConnection {
            channel,
            failure,
            used: Instant::now(),
        };
        self.connections.lock().insert(node.clone(), connection.clone());
        tokio::spawn(forget_unused(Arc::clone(&self.connections), node.clone()));
        Ok(connection)
    }
}

/// The way to one node.
#[derive(Clone, Debug)]
pub(crate) struct OneNode {
    nodes: Nodes,
    node: NodeId,
}

impl Service<Request<Body>> for OneNode {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { nodes, node } = self.clone();
        Box::pin(async move {
            let answer = nodes.pass_on(Some(node.as_str()), request).await;
            Ok(answer.unwrap_or_else(Status::into_http))
        })
    }
}

impl Connections {
    /// Every change under the lock is one insertion or removal.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeConnection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls under way keep the connection open; it is only not used for new ones any more.
async fn forget_unused(connections: Arc<Connections>, node: NodeId) {
    loop {
        let used = connections.lock().get(&node).map(|connection| connection.used);
        let Some(used) = used else { return };
        if used.elapsed() >= KEPT {
            connections.lock().remove(&node);
            return;
        }
        sleep_until(used + KEPT).await;
    }
}

/// An HTTP/2 client on a stream to a worker.
async fn over(pipe: Pipe, failure: Arc<Mutex<Option<Details>>>) -> Result<Channel, tonic::transport::Error> {
    let (ours, theirs) = tokio::io::duplex(CHUNK_BYTES);
    let (reading, writing) = tokio::io::split(theirs);
    tokio::spawn(carry_up(pipe.up, writing, failure));
    tokio::spawn(carry_down(reading, pipe.down));
    let mut ours = Some(ours);
    let connector = tower::service_fn(move |_: Uri| {
        let stream = ours.take().map(TokioIo::new);
        async move { stream.ok_or_else(|| io::Error::other("the stream to the node has ended")) }
    });
    Endpoint::from_static("http://node.shoal")
        .connect_with_connector(connector)
        .await
}

async fn carry_up(
    mut up: Streaming<StreamUp>,
    mut writing: WriteHalf<DuplexStream>,
    failure: Arc<Mutex<Option<Details>>>,
) {
    while let Ok(Some(message)) = up.message().await {
        match message.up {
            Some(Up::Stdout(bytes)) if writing.write_all(&bytes).await.is_err() => return,
            Some(Up::Failed(failed)) => {
                let details = Details::of(ErrorCode::Unavailable, failed.message).with_hint(failed.hint);
                *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(details);
                break;
            }
            Some(_) | None => {}
        }
    }
    // The client's end may have gone first.
    drop(writing.shutdown().await);
}

async fn carry_down(mut reading: ReadHalf<DuplexStream>, down: mpsc::Sender<Result<StreamDown, Status>>) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = reading.read(&mut chunk).await {
        let stdin = Down::Stdin(chunk[..length].to_vec());
        if down.send(Ok(StreamDown { down: Some(stdin) })).await.is_err() {
            return;
        }
    }
}
