//! A fake manager with a dashboard, and a client that acts as a browser.

use crate::{Authenticator, Dashboard, Entrance, Grant, calls::RawCodec, server};
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::{Extensions, Request, Response};
use hyper::{body::Incoming, client::conn::http1, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use prost_reflect::prost::Message;
use serde_json::{Value, json};
use shoal_api::{convert::Details, v1};
use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};
use tokio::{io::DuplexStream, sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::{WebSocketStream, tungstenite::protocol::Role};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, server::Grpc, service::Routes};
use tower::service_fn;

pub(super) const TUNNEL: Entrance = Entrance::Tunnel(None);

pub(super) struct Rig {
    pub(super) dashboard: Dashboard,
    pub(super) revoked: CancellationToken,
    calls: mpsc::Receiver<Handler>,
}

/// The manager's end of a call.
pub(super) struct Handler {
    pub(super) request: tonic::Request<Streaming<Bytes>>,
    pub(super) responses: mpsc::Sender<Result<Bytes, Status>>,
}

pub(super) struct Browser(pub(super) WebSocketStream<TokioIo<Upgraded>>);

/// Accepts the token `valid` as the user `ann`.
#[derive(Debug)]
struct FakeAuthenticator(CancellationToken);

#[tonic::async_trait]
impl Authenticator for FakeAuthenticator {
    async fn authenticate(&self, token: &str) -> Result<Grant, Box<Details>> {
        if token != "valid" {
            return Err(Details::new(v1::ErrorCode::Unauthenticated, "unknown token").into());
        }
        let mut identity = Extensions::new();
        identity.insert("ann");
        Ok(Grant {
            identity,
            ended: Box::pin(self.0.clone().cancelled_owned()),
        })
    }
}

impl Rig {
    /// Creates a manager that answers `WhoAmI`, and leaves other calls to the test.
    pub(super) fn new() -> Self {
        let (sender, calls) = mpsc::channel(1024);
        let revoked = CancellationToken::new();
        let manager = service_fn(move |request: Request<_>| {
            let sender = sender.clone();
            let is_answered = request.uri().path().ends_with("/WhoAmI");
            let handler = service_fn(move |request| {
                let (responses, stream) = mpsc::channel(1);
                if is_answered {
                    drop(responses.try_send(Ok(Bytes::new())));
                } else {
                    drop(sender.try_send(Handler { request, responses }));
                }
                ready(Ok::<_, Status>(tonic::Response::new(ReceiverStream::new(stream))))
            });
            async move { Ok::<_, Infallible>(Grpc::new(RawCodec).streaming(handler, request).await) }
        });
        let routes = Routes::default()
            .into_axum_router()
            .fallback_service(manager)
            .into();
        let dashboard = Dashboard::new(
            routes,
            Arc::new(FakeAuthenticator(revoked.clone())),
            CancellationToken::new(),
        );
        Self {
            dashboard,
            revoked,
            calls,
        }
    }

    pub(super) fn connect(&self, entrance: Entrance) -> DuplexStream {
        let (client, server) = tokio::io::duplex(64 << 10);
        tokio::spawn(server::serve(self.dashboard.clone(), server, entrance));
        client
    }

    pub(super) async fn log_in(&self) -> Browser {
        let mut browser = Browser::open(self.connect(TUNNEL)).await;
        assert_eq!(browser.ask(json!({"token": "valid"})).await, json!({"ready": {}}));
        browser
    }

    pub(super) async fn next_call(&mut self) -> Handler {
        soon(self.calls.recv()).await.unwrap()
    }
}

impl Handler {
    pub(super) async fn receive<T: Message + Default>(&mut self) -> Option<T> {
        soon(self.request.get_mut().message())
            .await
            .unwrap()
            .map(|bytes| T::decode(bytes).unwrap())
    }

    pub(super) async fn send(&self, message: &impl Message) {
        soon(self.responses.send(Ok(message.encode_to_vec().into())))
            .await
            .unwrap();
    }
}

impl Browser {
    pub(super) async fn open(stream: DuplexStream) -> Self {
        let response = handshake(stream, "localhost", "http://localhost").await;
        assert_eq!(
            response.headers()["sec-websocket-accept"],
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
        let stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        Self(WebSocketStream::from_raw_socket(stream, Role::Client, None).await)
    }

    /// Sends a frame, unless the server has closed the socket.
    pub(super) async fn send(&mut self, frame: Value) {
        drop(soon(self.0.send(frame.to_string().into())).await);
    }

    /// Returns the next frame other than a ping, or null once the socket is closed.
    pub(super) async fn receive(&mut self) -> Value {
        let frames = (&mut self.0).filter_map(|frame| {
            ready(
                frame
                    .ok()
                    .and_then(|it| serde_json::from_slice::<Value>(&it.into_data()).ok()),
            )
        });
        soon(frames.filter(|frame| ready(frame["ping"].is_null())).next())
            .await
            .unwrap_or_default()
    }

    pub(super) async fn ask(&mut self, frame: Value) -> Value {
        self.send(frame).await;
        self.receive().await
    }
}

pub(super) async fn get(stream: DuplexStream, path: &str, headers: &[(&str, &str)]) -> Response<Incoming> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let request = headers.iter().fold(Request::get(path), |request, (name, value)| {
        request.header(*name, *value)
    });
    soon(sender.send_request(request.body(String::new()).unwrap()))
        .await
        .unwrap()
}

pub(super) async fn handshake(stream: DuplexStream, host: &str, origin: &str) -> Response<Incoming> {
    let headers = [
        ("host", host),
        ("origin", origin),
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ("x-real-ip", "192.0.2.1"),
    ];
    get(stream, "/ws", &headers).await
}

/// Fails the test unless `future` completes well before the server's timeout for writes.
pub(super) async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), future).await.unwrap()
}
