//! The leader's end of the relay: executes one manager's writes concurrently and sends the responses back in
//! batches.
//!
//! The access guard authorizes each call individually. Calls that arrive after shutdown has begun are
//! rejected so that they go to the next leader.

use super::{headers, next_batch};
use crate::access::{AccessGuard, Peer, handle_call};
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use shoal_api::{
    convert::{Details, Malformed, status},
    limits::MAX_MESSAGE_BYTES,
    v1::{
        ErrorCode, PassedAnswer, PassedAnswers, PassedCall, PassedCalls,
        relay_server::{Relay, RelayServer},
    },
};
use std::{pin::Pin, sync::Arc};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, body::Body, service::Routes};
use tower::{ServiceExt as _, service_fn};

/// Capacity of the queue of outgoing responses.
const QUEUE_LEN: usize = 1024;

/// The state shared by all relay streams.
#[derive(Clone, Debug)]
pub(crate) struct RelayReceiver {
    /// The services that execute the calls, without the access guard.
    pub(crate) services: Routes,
    pub(crate) guard: Arc<AccessGuard>,
    /// Cancelled when this manager starts handing over. New calls are then rejected.
    pub(crate) stopping: CancellationToken,
    /// Cancelled when the handover is complete. The streams then end.
    pub(crate) stopped: CancellationToken,
}

/// The `Relay` service for one manager's stream.
struct RelayService {
    receiver: RelayReceiver,
    manager: Peer,
}

impl RelayReceiver {
    /// Serves the stream that `request` opens. The access guard has already authorized it.
    pub(crate) async fn serve(&self, manager: Peer, request: Request<Body>) -> Response<Body> {
        let receiver = self.clone();
        let server = RelayServer::new(RelayService { receiver, manager })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        match server.oneshot(request).await {
            Ok(reply) => reply,
            Err(never) => match never {},
        }
    }
}

#[tonic::async_trait]
impl Relay for RelayService {
    type PassStream = Pin<Box<dyn Stream<Item = Result<PassedAnswers, Status>> + Send>>;

    async fn pass(
        &self,
        request: tonic::Request<Streaming<PassedCalls>>,
    ) -> Result<tonic::Response<Self::PassStream>, Status> {
        let (replies, queue) = mpsc::channel(QUEUE_LEN);
        let executor = CallExecutor {
            receiver: self.receiver.clone(),
            manager: self.manager.clone(),
            replies,
        };
        tokio::spawn(executor.run(request.into_inner()));
        let batches = stream::unfold(queue, |mut queue| async move {
            let replies = next_batch(&mut queue, |reply: &PassedAnswer| reply.body.len()).await?;
            Some((PassedAnswers { answers: replies }, queue))
        });
        Ok(tonic::Response::new(Box::pin(batches.map(Ok))))
    }
}

#[derive(Clone)]
struct CallExecutor {
    receiver: RelayReceiver,
    manager: Peer,
    replies: mpsc::Sender<PassedAnswer>,
}

impl CallExecutor {
    /// Executes calls until the other manager disconnects, which aborts those in progress.
    async fn run(self, mut messages: Streaming<PassedCalls>) {
        let mut in_progress = JoinSet::new();
        loop {
            let next = tokio::select! {
                () = self.receiver.stopped.cancelled() => return,
                () = self.replies.closed() => return,
                Some(_done) = in_progress.join_next() => continue,
                next = messages.message() => next,
            };
            let Ok(Some(message)) = next else { return };
            for call in message.calls {
                in_progress.spawn(self.clone().handle_one(call));
            }
        }
    }

    async fn handle_one(self, call: PassedCall) {
        let number = call.number;
        let response = match self.execute(call).await {
            Ok(response) => response,
            Err(error) => error.into_http(),
        };
        let reply = to_passed_answer(number, response).await;
        // An error means that the other manager has disconnected.
        drop(self.replies.send(reply).await);
    }

    async fn execute(&self, call: PassedCall) -> Result<Response<Body>, Status> {
        if self.receiver.stopping.is_cancelled() {
            let details = Details::new(
                ErrorCode::NotLeader,
                "this manager is stopping: another one will lead",
            );
            return Err(status(details));
        }
        let mut request = Request::new(Body::new(Full::new(call.body)));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = call.path.parse().map_err(|error| Malformed::new("path", error))?;
        *request.headers_mut() = headers::from_wire(call.headers)?;
        request.extensions_mut().insert(self.manager.clone());
        let services = service_fn(|request: Request<Body>| self.receiver.services.clone().oneshot(request));
        let result = handle_call(services, Arc::clone(&self.receiver.guard), request).await;
        match result {
            Ok(reply) => Ok(reply),
            Err(never) => match never {},
        }
    }
}

/// Converts a response to a relay message. A truncated body becomes an error, as it would on a direct
/// connection.
async fn to_passed_answer(number: u64, response: Response<Body>) -> PassedAnswer {
    let (head, body) = response.into_parts();
    let (head, body, trailers) = match body.collect().await {
        Ok(body) => {
            let trailers = body.trailers().map(headers::to_wire).unwrap_or_default();
            (head, body.to_bytes(), trailers)
        }
        Err(broken) => (
            broken.into_http::<Body>().into_parts().0,
            Bytes::new(),
            Vec::new(),
        ),
    };
    PassedAnswer {
        number,
        headers: headers::to_wire(&head.headers),
        body,
        trailers,
    }
}
