//! Tests calls routed to a node through a manager and the stream that the node's worker opens.

use crate::testing::{TEST_TIMEOUT, TestManager, issue, now};
use http::{Request, Response};
use shoal_api::{
    convert::error_details,
    identity::Identity,
    limits::STREAM_CHUNKS,
    v1::{
        self, ErrorCode, dispatcher_client::DispatcherClient, local_client::LocalClient, session_down::Down,
        session_up::Up, stream_down, stream_up, streams_client::StreamsClient,
    },
};
use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    Status,
    body::Body,
    server::NamedService,
    transport::{Channel, Server},
};

/// A fake worker service that fails every call with its path as the message.
#[derive(Clone)]
struct Echo;

impl NamedService for Echo {
    const NAME: &'static str = "shoal.v1.Local";
}

impl tower::Service<Request<Body>> for Echo {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        ready(Ok(Status::not_found(request.uri().path()).into_http()))
    }
}

/// Opens a session and serves `Echo` on each requested stream.
async fn run_worker(channel: Channel) {
    let (up, sent) = mpsc::channel(4);
    let hello = Up::Hello(v1::Hello {
        api_version: 1,
        description: Some(v1::NodeDescription {
            hostname: "one".to_owned(),
            model_version: shoal_core::store::ENTRY_VERSION,
            ..v1::NodeDescription::default()
        }),
        ..v1::Hello::default()
    });
    up.send(v1::SessionUp { up: Some(hello) }).await.unwrap();
    let session = DispatcherClient::new(channel.clone())
        .session(ReceiverStream::new(sent))
        .await;
    let mut session = session.unwrap().into_inner();
    while let Ok(Some(message)) = session.message().await {
        if let Some(Down::Stream(request)) = message.down {
            tokio::spawn(serve(channel.clone(), request.stream));
        }
    }
}

async fn serve(channel: Channel, stream: String) {
    let (up, sent) = mpsc::channel(STREAM_CHUNKS);
    let wrap = |up| v1::StreamUp { up: Some(up) };
    let attached = stream_up::Up::Attached(v1::Attached { stream });
    up.send(wrap(attached)).await.unwrap();
    let down = StreamsClient::new(channel)
        .attach(ReceiverStream::new(sent))
        .await;
    let mut down = down.unwrap().into_inner();
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let incoming = tokio_stream::once(Ok::<_, io::Error>(theirs)).chain(tokio_stream::pending());
    tokio::spawn(Server::builder().add_service(Echo).serve_with_incoming(incoming));
    let (mut reading, mut writing) = tokio::io::split(ours);
    tokio::spawn(async move {
        let mut chunk = vec![0; 1 << 16];
        while let Ok(length @ 1..) = reading.read(&mut chunk).await {
            let bytes = stream_up::Up::Stdout(chunk[..length].to_vec());
            if up.send(wrap(bytes)).await.is_err() {
                return;
            }
        }
    });
    while let Ok(Some(message)) = down.message().await {
        if let Some(stream_down::Down::Stdin(bytes)) = message.down {
            writing.write_all(&bytes).await.unwrap();
        }
    }
}

#[tokio::test]
async fn routes_node_call_to_its_worker() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let worker = manager.client(&manager.credentials).await.unwrap();
    let admin = Identity::admin(manager.cluster.clone(), "ann");
    let credentials = issue(&manager.root(state.path()), &admin, now());
    let mut local = LocalClient::new(manager.client(&credentials).await.unwrap());
    let mut call = async |node: Option<&str>| {
        let mut request = tonic::Request::new(v1::ImageListRequest::default());
        if let Some(node) = node {
            request.metadata_mut().insert("shoal-node", node.parse().unwrap());
        }
        timeout(TEST_TIMEOUT, local.image_list(request))
            .await
            .unwrap()
            .unwrap_err()
    };
    let details = error_details(&call(None).await);
    assert_eq!(
        details.code(),
        ErrorCode::Unavailable,
        "its worker has no session: {details:?}"
    );

    let worker_task = tokio::spawn(run_worker(worker));
    crate::testing::wait_until("the worker is in session", async || {
        let view = manager.manager.handle().view();
        view.node(&manager.node).unwrap().description.is_some()
    })
    .await;
    for node in [None, Some("self"), Some("one"), Some(manager.node.as_str())] {
        let response = call(node).await;
        assert_eq!(
            response.message(),
            "/shoal.v1.Local/ImageList",
            "{node:?}: {response:?}"
        );
    }
    let details = error_details(&call(Some("two")).await);
    assert_eq!(details.code(), ErrorCode::NotFound, "{details:?}");
    worker_task.abort();
    manager.stop().await;
}
