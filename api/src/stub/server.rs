//! The answering side of the four kinds of RPC.
//!
//! A generated server makes a `Call` of each request, and hands it the method that its path names.

use super::codec::{Codec, Outgoing, Wire};
use bytes::Bytes;
use std::{convert::Infallible, pin::Pin, sync::Arc};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{
        BoxFuture, BoxStream,
        tokio_stream::{Stream, StreamExt},
    },
    server::Grpc,
};
use tower::service_fn;

pub(crate) type Answer = BoxFuture<http::Response<Body>, Infallible>;

/// A method of a service's trait.
type Method<T, Q, A> =
    for<'a> fn(&'a T, Request<Q>) -> Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 'a>>;

/// The same with its service, and with what tonic is to know of its messages.
type Handler<In, Out> = Box<dyn Fn(Request<In>) -> BoxFuture<Response<Out>, Status> + Send>;

/// Bytes of one message; tonic's own limits where none is set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) decoding: Option<usize>,
    pub(crate) encoding: Option<usize>,
}

pub(crate) struct Call {
    pub(crate) request: http::Request<Body>,
    pub(crate) limits: Limits,
}

impl Call {
    pub(crate) fn unary<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        service: Arc<T>,
        method: Method<T, Q, A>,
    ) -> Answer {
        self.one_to_one(handler(service, read, method, Outgoing::new))
    }

    pub(crate) fn server_streaming<T: Send + Sync + 'static, Q: Wire, A: Answers>(
        self,
        service: Arc<T>,
        method: Method<T, Q, A>,
    ) -> Answer {
        self.one_to_many(handler(service, read, method, A::outgoing))
    }

    pub(crate) fn client_streaming<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        service: Arc<T>,
        method: Method<T, Streaming<Q>, A>,
    ) -> Answer {
        let handler = service_fn(handler(service, Ok, method, Outgoing::new));
        Box::pin(async move { Ok(self.grpc().client_streaming(handler, self.request).await) })
    }

    pub(crate) fn streaming<T: Send + Sync + 'static, Q: Wire, A: Answers>(
        self,
        service: Arc<T>,
        method: Method<T, Streaming<Q>, A>,
    ) -> Answer {
        let handler = service_fn(handler(service, Ok, method, A::outgoing));
        Box::pin(async move { Ok(self.grpc().streaming(handler, self.request).await) })
    }

    /// For a path that the service does not have.
    pub(crate) fn unknown() -> Answer {
        Box::pin(async { Ok(Status::unimplemented("").into_http()) })
    }

    fn one_to_one(self, handler: Handler<Bytes, Outgoing>) -> Answer {
        Box::pin(async move { Ok(self.grpc().unary(service_fn(handler), self.request).await) })
    }

    fn one_to_many(self, handler: Handler<Bytes, BoxStream<Outgoing>>) -> Answer {
        let handler = service_fn(handler);
        Box::pin(async move { Ok(self.grpc().server_streaming(handler, self.request).await) })
    }

    fn grpc<In: Wire>(&self) -> Grpc<Codec<In>> {
        Grpc::new(Codec::new()).apply_max_message_size_config(self.limits.decoding, self.limits.encoding)
    }
}

/// What a method answers with that answers many times.
pub(crate) trait Answers: Send + 'static {
    fn outgoing(self) -> BoxStream<Outgoing>;
}

impl<S: Stream<Item = Result<A, Status>> + Send + 'static, A: Wire> Answers for S {
    fn outgoing(self) -> BoxStream<Outgoing> {
        Box::pin(self.map(|answer| answer.map(Outgoing::new)))
    }
}

fn handler<T: Send + Sync + 'static, In: Send + 'static, Q: Send + 'static, A: 'static, Out: 'static>(
    service: Arc<T>,
    before: fn(Request<In>) -> Result<Request<Q>, Status>,
    method: Method<T, Q, A>,
    after: fn(A) -> Out,
) -> Handler<In, Out> {
    Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { Ok(method(&service, before(request)?).await?.map(after)) })
    })
}

fn read<Q: Wire>(request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, Q::read(bytes)?))
}
