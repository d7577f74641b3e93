//! Routes each call to the receiving manager (optionally after a read index), to the leader, or to one node.
//!
//! Each RPC declares its route in the proto. This layer sits between the access guard and the services, so a
//! service need not know whether its manager is the leader.

mod approval;
mod leader;
mod node;
mod relay;
#[cfg(test)]
mod tests;

use crate::{
    access::{Caller, Peer},
    driver::DriverHandle,
    services::read_error_status,
    transport::ManagerAddresses,
};
pub(crate) use approval::ImageNames;
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body::Body as HttpBody;
pub(crate) use leader::LeaderRouter;
pub(crate) use node::{NODE_HEADER, NodeRouter, connect_to_node};
pub(crate) use relay::RelayReceiver;
use shoal_api::access::{ON_HOLD, Route, route};
use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::body::Body;
use tower::{BoxError, Layer, Service, ServiceExt as _};

/// The response metadata key that gives remote clients the current manager addresses, as comma-separated
/// `host:port`.
const MANAGERS_HEADER: &str = "shoal-managers";

/// The call router. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Router(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    handle: DriverHandle,
    addresses: ManagerAddresses,
    leader: LeaderRouter,
    nodes: NodeRouter,
    relay_server: RelayReceiver,
}

impl Router {
    pub(crate) fn new(
        handle: DriverHandle,
        addresses: ManagerAddresses,
        (leader, nodes): (LeaderRouter, NodeRouter),
        relay_server: RelayReceiver,
    ) -> Self {
        Self(Arc::new(Inner {
            handle,
            addresses,
            leader,
            nodes,
            relay_server,
        }))
    }

    async fn dispatch<S>(self, inner: S, request: Request<Body>) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
    {
        let path = request.uri().path();
        let caller = request.extensions().get::<Caller>();
        if let Some(caller) = caller
            && path == relay::RELAY_PATH
        {
            let manager = caller.peer.clone();
            return self.0.relay_server.serve(manager, request).await;
        }
        let wants_managers = path.starts_with("/shoal.v1.Control/")
            && caller.is_some_and(|caller| !matches!(caller.peer, Peer::Socket { .. }));
        let reports_hold = path.starts_with("/shoal.v1.Control/List");
        let forwarded = caller.is_some_and(|caller| caller.via.is_some());
        let mut response = match route(path) {
            Some(Route::Leader) if !forwarded => self.0.leader.route(inner, request).await,
            Some(Route::Read) => match self.0.handle.read_index().await {
                Ok(_) => call_local(inner, request).await,
                Err(error) => read_error_status(&error).into_http(),
            },
            Some(Route::Node) if approval::names_images(path) => {
                self.clone().route_and_approve(request).await
            }
            Some(Route::Node) => self.0.nodes.route(request).await,
            Some(Route::Leader | Route::Here) | None => call_local(inner, request).await,
        };
        if wants_managers && let Some(managers) = self.managers_header() {
            response.headers_mut().insert(MANAGERS_HEADER, managers);
        }
        if reports_hold && self.0.handle.view().is_on_hold() {
            response
                .headers_mut()
                .insert(ON_HOLD, HeaderValue::from_static("true"));
        }
        response
    }

    fn managers_header(&self) -> Option<HeaderValue> {
        let addresses: Vec<String> = self.0.addresses.all().into_values().collect();
        let text = Some(addresses.join(",")).filter(|text| !text.is_empty())?;
        HeaderValue::from_str(&text).ok()
    }
}

async fn call_local<S>(inner: S, request: Request<Body>) -> Response<Body>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    match inner.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RoutingLayer(pub(crate) Router);

impl<S> Layer<S> for RoutingLayer {
    type Service = Routed<S>;

    fn layer(&self, inner: S) -> Routed<S> {
        Routed {
            inner,
            router: self.0.clone(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Routed<S> {
    inner: S,
    router: Router,
}

impl<S, In, Out> Service<Request<In>> for Routed<S>
where
    S: Service<Request<Body>, Response = Response<Out>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
    In: HttpBody<Data = Bytes> + Send + 'static,
    In::Error: Into<BoxError>,
    Out: HttpBody<Data = Bytes> + Send + 'static,
    Out::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let inner = self
            .inner
            .clone()
            .map_response(|response: Response<Out>| response.map(Body::new));
        let response = self.router.clone().dispatch(inner, request.map(Body::new));
        Box::pin(async move { Ok(response.await) })
    }
}
