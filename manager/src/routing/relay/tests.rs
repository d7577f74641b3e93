//! Tests a relay stream that ends while writes are in flight.

use super::sender::RelaySender;
use bytes::Bytes;
use futures::stream::{self, Stream};
use http::Request;
use shoal_api::v1::{
    PassedAnswer, PassedAnswers, PassedCalls,
    relay_server::{Relay, RelayServer},
};
use std::{pin::Pin, time::Duration};
use tokio::{net::TcpListener, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Response, Status, Streaming,
    transport::{Endpoint, Server},
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A leader that responds to one write and then ends the stream.
struct OneShotLeader;

#[tonic::async_trait]
impl Relay for OneShotLeader {
    type PassStream = Pin<Box<dyn Stream<Item = Result<PassedAnswers, Status>> + Send>>;

    async fn pass(
        &self,
        request: tonic::Request<Streaming<PassedCalls>>,
    ) -> Result<Response<Self::PassStream>, Status> {
        let mut messages = request.into_inner();
        let only = stream::once(async move {
            let calls = messages.message().await?.unwrap_or_default().calls;
            let answers = calls.into_iter().take(1).map(|call| PassedAnswer {
                number: call.number,
                body: call.body,
                ..PassedAnswer::default()
            });
            Ok(PassedAnswers {
                answers: answers.collect(),
            })
        });
        Ok(Response::new(Box::pin(only)))
    }
}

#[tokio::test]
async fn closed_stream_fails_pending_and_new_calls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let server = Server::builder().add_service(RelayServer::new(OneShotLeader));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let channel = Endpoint::try_from(address).unwrap().connect().await.unwrap();
    let relay = RelaySender::open(channel).await.unwrap();
    assert!(!relay.is_closed());
    let (head, ()) = Request::new(()).into_parts();
    let send = || timeout(TIMEOUT, relay.call(&head, Bytes::from_static(b"a write")));
    let (one, other) = tokio::join!(send(), send());
    let answered = [one.unwrap(), other.unwrap()].map(|answer| answer.is_some());
    assert_eq!(answered, [true, false]);
    timeout(TIMEOUT, relay.closed()).await.unwrap();
    assert!(relay.is_closed());
    assert!(send().await.unwrap().is_none());
}
