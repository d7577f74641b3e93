//! Makes the calls of the generated clients.

use super::{BoxFuture, BoxStream, Codec, Decode, Outgoing};
use bytes::Bytes;
use http::uri::PathAndQuery;
use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    client::{Grpc, GrpcService},
    codegen::{Body as HttpBody, StdError},
};

/// A connection over which a client can call.
pub trait Transport:
    GrpcService<
        Body,
        Future: Send,
        Error: Send,
        ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
    > + Send
{
}

impl<T> Transport for T where
    T: GrpcService<
            Body,
            Future: Send,
            Error: Send,
            ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
        > + Send
{
}

/// The future of a call. It is boxed, which keeps the futures of its callers small.
#[must_use = "the call is made only when it is awaited"]
pub struct Call<'a, T>(Receiver<'a, T>);

enum Receiver<'a, T> {
    /// The response is decoded when it has arrived.
    One(BoxFuture<'a, Result<Response<Bytes>, Status>>, Decode<T>),
    Many(BoxFuture<'a, Result<Response<T>, Status>>),
}

impl<T> Future for Call<'_, T> {
    type Output = Result<Response<T>, Status>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Receiver::One(future, decode) => future.as_mut().poll(context).map(|response| {
                let (metadata, bytes, extensions) = response?.into_parts();
                Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
            }),
            Receiver::Many(future) => future.as_mut().poll(context),
        }
    }
}

impl<T> fmt::Debug for Call<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Call")
    }
}

/// Calls a method that returns one message.
pub(crate) fn receive_one<'a, In>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<BoxStream<Outgoing>>,
    decode: Decode<In>,
) -> Call<'a, In> {
    Call(Receiver::One(receive_bytes(grpc, path, request), decode))
}

/// Calls a method that returns a stream.
pub(crate) fn receive_many<'a, In: Send + Sync + 'static>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<BoxStream<Outgoing>>,
    decode: Decode<In>,
) -> Call<'a, Streaming<In>> {
    Call(Receiver::Many(Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.streaming(request, PathAndQuery::from_static(path), Codec(decode))
            .await
    })))
}

fn receive_bytes<'a>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<BoxStream<Outgoing>>,
) -> BoxFuture<'a, Result<Response<Bytes>, Status>> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.client_streaming(request, PathAndQuery::from_static(path), Codec(Ok))
            .await
    })
}

fn not_ready(error: impl Into<StdError>) -> Status {
    Status::unknown(format!("the connection is not ready: {}", error.into()))
}
