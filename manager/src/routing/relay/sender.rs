//! The forwarding manager's end of the relay: sends writes on the stream and dispatches their responses.
//!
//! It never retries. `LeaderRouter` decides whether a write may be repeated.

use super::{MAX_RELAYED_BYTES, headers, next_batch};
use bytes::Bytes;
use futures::stream::{self, Stream};
use http::{Response, request::Parts};
use http_body_util::{BodyExt as _, Full};
use shoal_api::{
    limits::MAX_MESSAGE_BYTES,
    v1::{PassedAnswer, PassedAnswers, PassedCall, PassedCalls, relay_client::RelayClient},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming, body::Body, transport::Channel};

/// Capacity of the queue of outgoing calls. When it is full, callers wait.
const QUEUE_LEN: usize = 1024;

/// A relay stream to one leader. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RelaySender(mpsc::Sender<QueuedCall>);

#[derive(Debug)]
struct QueuedCall {
    call: PassedCall,
    reply: oneshot::Sender<PassedAnswer>,
}

/// The response channels of in-flight calls, by call number. They are dropped when the stream ends, which
/// wakes the callers.
#[derive(Clone, Debug, Default)]
struct PendingCalls(Arc<Mutex<BTreeMap<u64, oneshot::Sender<PassedAnswer>>>>);

impl PendingCalls {
    /// Locks the map. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<PassedAnswer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RelaySender {
    /// Opens the relay stream.
    pub(crate) async fn open(channel: Channel) -> Result<Self, Status> {
        let (calls, queue) = mpsc::channel(QUEUE_LEN);
        let pending = PendingCalls::default();
        let mut client = RelayClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let replies = client.pass(messages(queue, pending.clone())).await?.into_inner();
        tokio::spawn(dispatch_responses(replies, pending));
        Ok(Self(calls))
    }

    /// Returns whether the stream is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    #[cfg(test)]
    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }

    pub(crate) fn accepts(body: &Bytes) -> bool {
        body.len() <= MAX_RELAYED_BYTES
    }

    /// Sends a call and returns its response, or `None` if the stream ended first and the outcome is unknown.
    pub(crate) async fn call(&self, head: &Parts, body: Bytes) -> Option<Result<Response<Body>, Status>> {
        let (reply, reply_rx) = oneshot::channel();
        let call = PassedCall {
            number: 0,
            path: head.uri.path().to_owned(),
            headers: headers::to_wire(&head.headers),
            body,
        };
        self.0.send(QueuedCall { call, reply }).await.ok()?;
        Some(to_response(reply_rx.await.ok()?))
    }
}

/// Returns the stream of outgoing batches, assigning each call a unique number.
fn messages(
    queue: mpsc::Receiver<QueuedCall>,
    pending: PendingCalls,
) -> impl Stream<Item = PassedCalls> + Send + 'static {
    stream::unfold((queue, pending, 0), |(mut queue, pending, mut last)| async move {
        let queued = next_batch(&mut queue, |queued| queued.call.body.len()).await?;
        let mut replies = pending.lock();
        let mut calls = Vec::with_capacity(queued.len());
        for QueuedCall { mut call, reply } in queued {
            last += 1;
            call.number = last;
            replies.insert(last, reply);
            calls.push(call);
        }
        drop(replies);
        Some((PassedCalls { calls }, (queue, pending, last)))
    })
}

async fn dispatch_responses(mut replies: Streaming<PassedAnswers>, pending: PendingCalls) {
    while let Ok(Some(message)) = replies.message().await {
        let mut pending = pending.lock();
        for reply in message.answers {
            if let Some(caller) = pending.remove(&reply.number) {
                // The caller may be gone.
                drop(caller.send(reply));
            }
        }
    }
    pending.lock().clear();
}

fn to_response(reply: PassedAnswer) -> Result<Response<Body>, Status> {
    let trailers = headers::from_wire(reply.trailers)?;
    let body = Full::new(reply.body);
    let mut response = Response::new(if trailers.is_empty() {
        Body::new(body)
    } else {
        Body::new(body.with_trailers(async { Some(Ok(trailers)) }))
    });
    *response.headers_mut() = headers::from_wire(reply.headers)?;
    Ok(response)
}
