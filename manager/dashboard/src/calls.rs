//! The open calls of one socket, and their flow control.
//!
//! A call holds at most one response while it waits for an acknowledgement or for the socket. Its handler then
//! waits as it would for a slow gRPC client.

use crate::{
    frames::{self, AcceptedLoss, CallFrame},
    json::{self, Schema},
    login::request,
};
use bytes::{Buf as _, BufMut as _, Bytes};
use futures::{Stream, StreamExt as _};
use http::Extensions;
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use shoal_api::{
    limits::MAX_MESSAGE_BYTES,
    review::{is_reviewed, set_gate},
    v1,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    service::Routes,
};

/// Twice as many calls as the busiest page has open.
pub(crate) const MAX_CALLS: usize = 64;

/// Maximum number of a call's responses that the client has not acknowledged.
pub(crate) const WINDOW: usize = 8;

/// Limits on the requests that handlers have not read: bytes per socket, and messages per call. They fit a large
/// paste into a shell. Exceeding one fails the call, because waiting would block the socket's other calls.
const MAX_UNREAD_BYTES: usize = 4 << 20;
const MAX_UNREAD_MESSAGES: usize = 1024;

/// A larger response takes more than a millisecond to translate, so a blocking thread does that.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Dropping this cancels all calls.
pub(crate) struct Calls {
    schema: Arc<Schema>,
    routes: Routes,
    identity: Extensions,
    output: mpsc::Sender<String>,
    unread_bytes: Arc<Semaphore>,
    open: BTreeMap<u64, OpenCall>,
}

struct OpenCall {
    method: MethodDescriptor,
    /// `None` for a call without a client stream.
    requests: Option<mpsc::Sender<(Bytes, OwnedSemaphorePermit)>>,
    /// Closed when the call has ended.
    window: Arc<Semaphore>,
    _task: AbortOnDropHandle<()>,
}

/// Makes one call and sends its responses to the socket.
struct Responder {
    id: u64,
    method: MethodDescriptor,
    window: Arc<Semaphore>,
    output: mpsc::Sender<String>,
}

/// Passes encoded messages through unchanged.
pub(crate) struct RawCodec;

impl Calls {
    pub(crate) fn new(routes: Routes, identity: Extensions, output: mpsc::Sender<String>) -> Self {
        Self {
            schema: Schema::shared(),
            routes,
            identity,
            output,
            unread_bytes: Arc::new(Semaphore::new(MAX_UNREAD_BYTES)),
            open: BTreeMap::new(),
        }
    }

    /// Applies a client's frame. Returns `None` if the socket must close.
    pub(crate) async fn handle(&mut self, frame: CallFrame) -> Option<()> {
        self.open.retain(|_, call| !call.window.is_closed());
        let id = frame.id;
        let result = match (frame.call, self.open.get(&id)) {
            (Some(_), Some(_)) => return None,
            (Some(name), None) => self.start(id, &name, frame.message, frame.accepted),
            (None, Some(call)) => {
                call.window
                    .add_permits(usize::from(frame.ack && call.window.available_permits() < WINDOW));
                frame
                    .message
                    .map_or(Ok(()), |message| call.send(message, &self.unread_bytes))
            }
            // The frame has crossed the call's end.
            (None, None) => Ok(()),
        };
        if frame.cancel || result.is_err() {
            self.open.remove(&id);
        }
        if result.is_err() {
            self.output.send(frames::end(id, result)).await.ok()?;
        }
        Some(())
    }

    fn start(
        &mut self,
        id: u64,
        name: &str,
        message: Option<Value>,
        accepted: Vec<AcceptedLoss>,
    ) -> Result<(), Status> {
        if self.open.len() >= MAX_CALLS {
            return Err(Status::resource_exhausted(format!(
                "expected at most {MAX_CALLS} open calls"
            )));
        }
        let method = self.schema.method(name)?;
        let window = Arc::new(Semaphore::new(WINDOW));
        let (requests, unread) = mpsc::channel(MAX_UNREAD_MESSAGES);
        let message = message.unwrap_or_else(|| serde_json::json!({}));
        enqueue(
            &requests,
            json::encode(method.input(), message)?,
            &self.unread_bytes,
        )?;
        let messages = ReceiverStream::new(unread).map(|(message, _permit)| message);
        let responder = Responder {
            id,
            method: method.clone(),
            window: Arc::clone(&window),
            output: self.output.clone(),
        };
        let mut request = request(&self.identity, messages);
        if is_reviewed(&path(&method)) {
            set_gate(request.metadata_mut(), &gate(accepted));
        }
        let task = tokio::spawn(responder.run(self.routes.clone(), request));
        let call = OpenCall {
            requests: method.is_client_streaming().then_some(requests),
            method,
            window,
            _task: AbortOnDropHandle::new(task),
        };
        self.open.insert(id, call);
        Ok(())
    }
}

impl OpenCall {
    fn send(&self, message: Value, unread_bytes: &Arc<Semaphore>) -> Result<(), Status> {
        let requests = self
            .requests
            .as_ref()
            .ok_or_else(|| Status::invalid_argument("this call takes only one message"))?;
        enqueue(
            requests,
            json::encode(self.method.input(), message)?,
            unread_bytes,
        )
    }
}

fn path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Returns the gate of every write of a page: it refuses the losses that the user has not confirmed.
fn gate(accepted: Vec<AcceptedLoss>) -> v1::ReviewGate {
    let accepted = accepted.into_iter().map(|loss| v1::Finding {
        level: v1::FindingLevel::Loss.into(),
        code: loss.code,
        subject: loss.subject,
        message: String::new(),
    });
    v1::ReviewGate {
        refuses: v1::FindingLevel::Loss.into(),
        accepted: accepted.collect(),
    }
}

fn enqueue(
    queue: &mpsc::Sender<(Bytes, OwnedSemaphorePermit)>,
    message: Bytes,
    unread_bytes: &Arc<Semaphore>,
) -> Result<(), Status> {
    let permit =
        Arc::clone(unread_bytes).try_acquire_many_owned(message.len().try_into().unwrap_or(u32::MAX));
    // A handler that has closed its input may still have responses to send.
    if permit.is_ok_and(|permit| queue.try_send((message, permit)).is_ok()) || queue.is_closed() {
        return Ok(());
    }
    Err(Status::resource_exhausted(
        "the call receives more input than it reads",
    ))
}

impl Responder {
    async fn run(self, routes: Routes, request: Request<impl Stream<Item = Bytes> + Send + 'static>) {
        let last = frames::end(self.id, self.forward(routes, request).await);
        if let Ok(slot) = self.output.reserve().await {
            // The client may reuse the id as soon as it has the frame.
            self.window.close();
            slot.send(last);
        }
    }

    async fn forward(
        &self,
        routes: Routes,
        request: Request<impl Stream<Item = Bytes> + Send + 'static>,
    ) -> Result<(), Status> {
        let path = path(&self.method);
        let mut client = Grpc::new(routes).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut responses = client
            .streaming(request, path.try_into().map_err(internal)?, RawCodec)
            .await?
            .into_inner();
        while let Some(bytes) = responses.message().await? {
            self.window.acquire().await.map_err(internal)?.forget();
            let slot = self.output.reserve().await.map_err(internal)?;
            let id = self.id;
            let kind = self.method.output();
            let is_small = bytes.len() <= MAX_INLINE_BYTES;
            let translate = move || frames::message(id, json::decode(kind, bytes)?);
            slot.send(if is_small {
                translate()?
            } else {
                tokio::task::spawn_blocking(translate).await.map_err(internal)??
            });
        }
        Ok(())
    }
}

fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
