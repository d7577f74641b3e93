//! The code that all generated clients and servers share (`build/stubs.rs`).
//!
//! tonic does the framing, the limits and the statuses. Outgoing messages reach it with their type erased, and single
//! incoming ones as bytes, so its generic code is compiled once for all methods instead of once for each.

pub mod client;
pub mod server;
#[cfg(test)]
mod tests;

use bytes::{Buf as _, Bytes};
use prost::Message;
use std::{future::Future, pin::Pin};
use tonic::{
    Request, Status,
    codec::{self, DecodeBuf, EncodeBuf},
    codegen::tokio_stream::{self, Stream, StreamExt as _},
};

/// A message of any type, as a function that writes it into tonic's buffer.
pub type Outgoing = Box<dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), Status> + Send + Sync>;

/// Decodes one message.
pub type Decode<In> = fn(Bytes) -> Result<In, Status>;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxStream<T> = Pin<Box<dyn Stream<Item = T> + Send>>;

/// The encoder and the decoder for one side of a method.
///
/// The stubs keep it in a `static`, which makes this crate compile both functions. Otherwise each crate that calls or
/// serves the method would compile its own copy.
#[derive(Debug)]
pub(crate) struct Coder<Out, In> {
    encode: fn(Out) -> Outgoing,
    pub(crate) decode: Decode<In>,
}

impl<Out: Message + 'static, In: Message + Default> Coder<Out, In> {
    pub(crate) const fn new() -> Self {
        Self {
            encode: |message| Box::new(move |buffer| message.encode(buffer).map_err(internal)),
            decode: |bytes| In::decode(bytes).map_err(internal),
        }
    }

    /// Erases the type of a request's message.
    pub(crate) fn one(&self, request: Request<Out>) -> Request<BoxStream<Outgoing>> {
        request.map(|message| once((self.encode)(message)))
    }

    /// Erases the type of a request's stream.
    pub(crate) fn many(
        &self,
        request: Request<impl Stream<Item = Out> + Send + 'static>,
    ) -> Request<BoxStream<Outgoing>> {
        request.map(|messages| Box::pin(messages.map(self.encode)) as BoxStream<Outgoing>)
    }

    /// Erases the type of a response's message.
    pub(crate) fn reply_one(&self, message: Out) -> server::Replies {
        once(Ok((self.encode)(message)))
    }

    /// Erases the type of a response's stream.
    pub(crate) fn reply_many(
        &self,
        messages: impl Stream<Item = Result<Out, Status>> + Send + 'static,
    ) -> server::Replies {
        let encode = self.encode;
        Box::pin(messages.map(move |message| message.map(encode)))
    }
}

/// tonic's codec for erased outgoing messages, and incoming messages of type `In`.
struct Codec<In>(Decode<In>);

struct Encoder;

impl<In: Send + 'static> codec::Codec for Codec<In> {
    type Encode = Outgoing;
    type Decode = In;
    type Encoder = Encoder;
    type Decoder = Self;

    fn encoder(&mut self) -> Encoder {
        Encoder
    }

    fn decoder(&mut self) -> Self {
        Self(self.0)
    }
}

impl codec::Encoder for Encoder {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message(buffer)
    }
}

impl<In> codec::Decoder for Codec<In> {
    type Item = In;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<In>, Status> {
        // This splits tonic's buffer, and copies nothing.
        (self.0)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

fn once<T: Send + 'static>(item: T) -> BoxStream<T> {
    Box::pin(tokio_stream::once(item))
}

/// Returns the status that gRPC prescribes for a message that cannot be encoded or decoded.
fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}
