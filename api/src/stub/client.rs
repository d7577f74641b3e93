//! The calling side of the four kinds of RPC.
//!
//! Each generated client wraps one `Client`.

use super::codec::{Codec, Outgoing, Wire};
use bytes::Bytes;
use http::uri::PathAndQuery;
use std::pin::Pin;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    client::{Grpc, GrpcService},
    codegen::{
        Body as HttpBody, StdError,
        tokio_stream::{Stream, StreamExt, once},
    },
};

/// What carries calls: a channel, a server's routes, or something around those.
pub trait Transport:
    GrpcService<Body, ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static>
{
}

impl<T> Transport for T where
    T: GrpcService<Body, ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static>
{
}

type Messages = Pin<Box<dyn Stream<Item = Outgoing> + Send>>;

#[derive(Clone, Debug)]
pub(crate) struct Client<T>(Grpc<T>);

impl<T: Transport> Client<T> {
    pub(crate) fn new(transport: T) -> Self {
        Self(Grpc::new(transport))
    }

    pub(crate) fn max_decoding_message_size(self, bytes: usize) -> Self {
        Self(self.0.max_decoding_message_size(bytes))
    }

    pub(crate) fn max_encoding_message_size(self, bytes: usize) -> Self {
        Self(self.0.max_encoding_message_size(bytes))
    }

    pub(crate) async fn unary<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Result<Response<A>, Status> {
        read(self.one_answer(path, one(request.map(Outgoing::new))).await?)
    }

    pub(crate) async fn client_streaming<A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item: Wire> + Send + 'static>,
    ) -> Result<Response<A>, Status> {
        read(self.one_answer(path, many(request)).await?)
    }

    pub(crate) async fn server_streaming<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Result<Response<Streaming<A>>, Status> {
        self.answers(path, one(request.map(Outgoing::new))).await
    }

    pub(crate) async fn streaming<A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item: Wire> + Send + 'static>,
    ) -> Result<Response<Streaming<A>>, Status> {
        self.answers(path, many(request)).await
    }

    async fn one_answer(
        &mut self,
        path: &'static str,
        request: Request<Messages>,
    ) -> Result<Response<Bytes>, Status> {
        self.ready().await?;
        let path = PathAndQuery::from_static(path);
        self.0.client_streaming(request, path, Codec::new()).await
    }

    async fn answers<A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<Messages>,
    ) -> Result<Response<Streaming<A>>, Status> {
        self.ready().await?;
        let path = PathAndQuery::from_static(path);
        self.0.streaming(request, path, Codec::new()).await
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
    }
}

fn one(request: Request<Outgoing>) -> Request<Messages> {
    request.map(|message| -> Messages { Box::pin(once(message)) })
}

fn many(request: Request<impl Stream<Item: Wire> + Send + 'static>) -> Request<Messages> {
    request.map(|messages| -> Messages { Box::pin(messages.map(Outgoing::new)) })
}

fn read<A: Wire>(response: Response<Bytes>) -> Result<Response<A>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, A::read(bytes)?, extensions))
}
