//! Serves the calls of the generated servers.

use super::{BoxFuture, BoxStream, Codec, Decode, Outgoing, internal};
use crate::review::CallReview;
use bytes::Bytes;
use prost::Message as _;
use std::{
    convert::Infallible,
    future::ready,
    marker::PhantomData,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Body as HttpBody, StdError, tokio_stream::StreamExt as _},
    server::{Grpc, NamedService},
};
use tower::{Service, service_fn};

/// The future of an HTTP response.
pub type Reply = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// The messages of a response. A unary method has one.
pub(crate) type Replies = BoxStream<Result<Outgoing, Status>>;

type HandlerFuture = BoxFuture<'static, Result<Response<Replies>, Status>>;

/// A method's handler, bound to its service.
type Handler<In> = Box<dyn Fn(Request<In>) -> HandlerFuture + Send>;

/// A method of a generated trait.
type Method<T, In, Out> = for<'a> fn(&'a T, Request<In>) -> BoxFuture<'a, Result<Response<Out>, Status>>;

/// Maps the paths of one gRPC service to the handlers of `T`.
pub trait Routes<T> {
    /// The service's name, with its package.
    const NAME: &'static str;

    fn route(service: Arc<T>, call: IncomingCall) -> Reply;
}

/// The HTTP service for the handlers of `T`.
#[derive(Debug)]
pub struct Server<T, R> {
    service: Arc<T>,
    limits: Limits,
    routes: PhantomData<R>,
}

/// A request that has not been read yet.
#[derive(Debug)]
pub struct IncomingCall {
    request: http::Request<Body>,
    limits: Limits,
}

/// The maximum sizes of messages. `None` is tonic's default.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    decoding: Option<usize>,
    encoding: Option<usize>,
}

impl<T, R> Server<T, R> {
    pub fn new(service: T) -> Self {
        Self {
            service: Arc::new(service),
            limits: Limits::default(),
            routes: PhantomData,
        }
    }

    #[must_use]
    pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
        self.limits.decoding = Some(limit);
        self
    }

    #[must_use]
    pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
        self.limits.encoding = Some(limit);
        self
    }
}

impl<T, R> Clone for Server<T, R> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            ..*self
        }
    }
}

impl<T, R: Routes<T>> NamedService for Server<T, R> {
    const NAME: &'static str = R::NAME;
}

impl<T, R, B> Service<http::Request<B>> for Server<T, R>
where
    R: Routes<T>,
    B: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Reply;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Reply {
        let request = request.map(Body::new);
        let limits = self.limits;
        R::route(Arc::clone(&self.service), IncomingCall { request, limits })
    }
}

impl IncomingCall {
    pub(crate) fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// Responds to a method that the service does not have.
    pub(crate) fn unimplemented(self) -> Reply {
        Box::pin(ready(Ok(Status::unimplemented("").into_http())))
    }

    /// Serves a method that takes one message.
    pub(crate) fn receive_one<In: 'static>(self, decode: Decode<In>, handler: Handler<In>) -> Reply {
        self.receive_bytes(Box::new(move |request| {
            let (metadata, mut extensions, bytes) = request.into_parts();
            match (decode(bytes), CallReview::of(&metadata)) {
                (Ok(message), Ok(None)) => handler(Request::from_parts(metadata, extensions, message)),
                (Ok(message), Ok(Some(review))) => {
                    extensions.insert(review.clone());
                    append_review(
                        handler(Request::from_parts(metadata, extensions, message)),
                        review,
                    )
                }
                (Err(status), _) => fail(status),
                (_, Err(malformed)) => fail(malformed.into()),
            }
        }))
    }

    /// Serves a method that takes a stream.
    pub(crate) fn receive_many<In: Send + 'static>(
        self,
        decode: Decode<In>,
        handler: Handler<Streaming<In>>,
    ) -> Reply {
        let mut grpc = self.limits.apply(decode);
        Box::pin(async move { Ok(grpc.streaming(service_fn(handler), self.request).await) })
    }

    fn receive_bytes(self, handler: Handler<Bytes>) -> Reply {
        let mut grpc = self.limits.apply(Ok);
        Box::pin(async move { Ok(grpc.server_streaming(service_fn(handler), self.request).await) })
    }
}

impl Limits {
    fn apply<In: Send + 'static>(self, decode: Decode<In>) -> Grpc<Codec<In>> {
        Grpc::new(Codec(decode)).apply_max_message_size_config(self.decoding, self.encoding)
    }
}

/// Binds a method to its service. `erase` converts its result to the messages of the response.
pub(crate) fn handler<T: Send + Sync + 'static, In: Send + 'static, Out: 'static>(
    service: Arc<T>,
    method: Method<T, In, Out>,
    erase: fn(Out) -> Replies,
) -> Handler<In> {
    Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { Ok(method(&service, request).await?.map(erase)) })
    })
}

/// Writes the review after the response's own fields. Protobuf reads the two as one message.
fn append_review(response: HandlerFuture, review: CallReview) -> HandlerFuture {
    let append = move |message: Outgoing| -> Outgoing {
        let addition = review.finish();
        Box::new(move |buffer| {
            message(buffer)?;
            addition.encode(buffer).map_err(internal)
        })
    };
    Box::pin(async move {
        Ok(response
            .await?
            .map(|replies| -> Replies { Box::pin(replies.map(move |reply| reply.map(&append))) }))
    })
}

fn fail(status: Status) -> HandlerFuture {
    Box::pin(ready(Err(status)))
}
