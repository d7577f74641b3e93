//! Messages to bytes and back, for tonic.
//!
//! Neither direction copies more than tonic's codec for prost does.

use bytes::{Buf, Bytes};
use std::marker::PhantomData;
use tonic::{
    Status,
    codec::{self, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// A request or an answer of some RPC. Unlike prost's methods these are not generic, so they are compiled once, in this crate.
pub(crate) trait Wire: Send + Sync + 'static {
    fn write(&self, to: &mut EncodeBuf<'_>) -> Result<(), Status>;

    fn read(bytes: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// Makes a protobuf message `Wire`.
macro_rules! wire {
    ($message:ty) => {
        impl $crate::stub::Wire for $message {
            fn write(&self, to: &mut tonic::codec::EncodeBuf<'_>) -> std::result::Result<(), tonic::Status> {
                prost::Message::encode(self, to).map_err(|error| tonic::Status::internal(error.to_string()))
            }

            fn read(bytes: bytes::Bytes) -> std::result::Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err(|error| tonic::Status::internal(error.to_string()))
            }
        }
    };
}
pub(crate) use wire;

/// A message that is still encoded.
impl Wire for Bytes {
    fn write(&self, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(to, self);
        Ok(())
    }

    fn read(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

/// A message to be sent, of whatever type.
pub(crate) struct Outgoing(Box<dyn Wire>);

impl Outgoing {
    pub(super) fn new<M: Wire>(message: M) -> Self {
        Self(Box::new(message))
    }
}

/// Writes any message, and reads those of one type.
pub(super) struct Codec<In>(PhantomData<In>);

impl<In> Codec<In> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<In: Wire> codec::Codec for Codec<In> {
    type Encode = Outgoing;
    type Decode = In;
    type Encoder = Writer;
    type Decoder = Self;

    fn encoder(&mut self) -> Writer {
        Writer
    }

    fn decoder(&mut self) -> Self {
        Self::new()
    }
}

impl<In: Wire> Decoder for Codec<In> {
    type Item = In;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<In>, Status> {
        In::read(from.copy_to_bytes(from.remaining())).map(Some)
    }
}

pub(super) struct Writer;

impl Encoder for Writer {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write(to)
    }
}
