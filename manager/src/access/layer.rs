//! The tower layer that applies the access guard to all services. It authenticates, authorizes and audits each
//! call, and gives it a request id.
//!
//! A rejected call never reaches a handler. Errors carry the request id in their details.

use super::{AccessGuard, CallScope, Caller, ConnectionInfo, ON_BEHALF_OF, Peer, node_calls, peek_message};
use crate::{
    audit::AuditedCall,
    routing::{Router, RoutingLayer},
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, header::AUTHORIZATION};
use rand::Rng;
use shoal_api::{
    access::{Route, route},
    convert::{Details, error_details, status},
};
use std::{
    convert::Infallible,
    future::Future,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{Status, body::Body, service::Routes, transport::server::UdsConnectInfo};
use tower::{BoxError, Layer, Service};
use tracing::Instrument;

/// The metadata key for the request id, in requests and responses.
pub const REQUEST_ID: &str = "shoal-request-id";

/// Maximum length of a client-supplied id, which is written to the log.
const MAX_REQUEST_ID_LEN: usize = 64;

/// Wraps all services in the access guard. Authorized calls are routed to the manager that handles them.
pub(crate) fn guarded(routes: Routes, guard: Arc<AccessGuard>, router: Router) -> Routes {
    routes
        .into_axum_router()
        .layer(RoutingLayer(router))
        .layer(AccessLayer(guard))
        .into()
}

#[derive(Clone, Debug)]
pub struct AccessLayer(Arc<AccessGuard>);

impl<S> Layer<S> for AccessLayer {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded {
            inner,
            guard: Arc::clone(&self.0),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Guarded<S> {
    inner: S,
    guard: Arc<AccessGuard>,
}

impl<S, In, Out> Service<Request<In>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Out>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
    In: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // Only the original has been polled for readiness, so it handles the call and the clone takes its
        // place.
        let clone = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, clone);
        Box::pin(handle_call(
            inner,
            Arc::clone(&self.guard),
            request.map(Body::new),
        ))
    }
}

/// Authorizes one call and passes it to `inner`, which must be ready.
pub(crate) async fn handle_call<S, Out>(
    mut inner: S,
    guard: Arc<AccessGuard>,
    mut request: Request<Body>,
) -> Result<Response<Body>, Infallible>
where
    S: Service<Request<Body>, Response = Response<Out>, Error = Infallible>,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let path = request.uri().path().to_owned();
    let _in_progress = guard.track_call(&path);
    let request_id = request_id(&request);
    let address = address(&request);
    let mut caller = Caller {
        peer: peer(&request),
        request_id: request_id.clone(),
        via: None,
        scope: CallScope::All,
    };
    if let Some(refusal) = guard.reject_older_epoch(&path, &caller.peer, request.headers()) {
        return Ok(refusal.into_http());
    }
    let mut verdict = authorize(&guard, &path, &mut request, &mut caller)
        .await
        .map_err(|details| status(*details));
    // The manager that received a forwarded call has recorded it.
    let audit = if caller.via.is_none() {
        guard.audit.as_ref()
    } else {
        None
    };
    let is_described = audit.is_some() && crate::audit::reads_request(&path);
    let is_node_call = caller.scope.rights().is_some() && route(&path) == Some(Route::Node);
    let message = if (is_described || is_node_call) && (verdict.is_ok() || caller.peer.user().is_some()) {
        peek_message(request.body_mut()).await
    } else {
        Bytes::new()
    };
    if is_node_call {
        verdict =
            verdict.and_then(|()| node_calls::check(&caller.scope, &guard.handle.view(), &path, &message));
    }
    let mut call = audit.map(|log| {
        log.call(&path, &caller.peer, address, &message)
            .with_metadata(&guard.handle.view(), request.headers())
    });
    let span = tracing::info_span!("call", %path, %request_id);
    let mut response = match verdict {
        Ok(()) => {
            call.iter_mut().for_each(AuditedCall::begin);
            request.extensions_mut().insert(caller);
            if let Some(address) = address {
                request.extensions_mut().insert(address);
            }
            inner.call(request).instrument(span.clone()).await?.map(Body::new)
        }
        Err(refusal) => refusal.into_http(),
    };
    if let Some(call) = call {
        response = call.finish(response).await;
    }
    Ok(span.in_scope(|| tag_response(response, &request_id, &path)))
}

/// Completes `caller` from the call's metadata, and checks that it may make the call.
async fn authorize(
    guard: &AccessGuard,
    path: &str,
    request: &mut Request<Body>,
    caller: &mut Caller,
) -> Result<(), Box<Details>> {
    let [token, on_behalf_of] =
        [AUTHORIZATION.as_str(), ON_BEHALF_OF].map(|key| request.headers_mut().remove(key));
    let connection = request.extensions_mut().remove::<ConnectionInfo>();
    if let (Some(token), Some(connection), Peer::Anonymous) = (token, connection, &caller.peer) {
        caller.peer = guard.authenticate_connection(&connection, &token).await?;
    }
    (caller.peer, caller.via) = guard
        .effective_caller(caller.peer.clone(), on_behalf_of.as_ref())
        .await?;
    guard.admit(path, &caller.peer).await?;
    caller.scope = CallScope::of_peer(&guard.handle.view(), &caller.peer)?;
    Ok(())
}

/// Adds the request id to a response's metadata and to its error details.
fn tag_response<Out: Default>(mut response: Response<Out>, request_id: &str, path: &str) -> Response<Out> {
    if let Some(error) = Status::from_header_map(response.headers()).filter(|s| s.code() != tonic::Code::Ok) {
        let mut details = error_details(&error);
        if details.message.is_empty() && error.code() == tonic::Code::Unimplemented {
            details.message = format!("{path} is not served here");
            if path.starts_with("/shoal.v1.Bootstrap/") {
                "run this command on the node itself, with `--context default`".clone_into(&mut details.hint);
            }
        }
        tracing::debug!(refusal = %details.message, "call failed");
        if details.request_id.is_empty() {
            request_id.clone_into(&mut details.request_id);
            response = status(details).into_http();
        }
    }
    if let Ok(value) = HeaderValue::from_str(request_id) {
        response.headers_mut().insert(REQUEST_ID, value);
    }
    response
}

pub(crate) fn peer<In>(request: &Request<In>) -> Peer {
    let connection = request.extensions().get::<ConnectionInfo>();
    if let Some(peer) = connection.map(|it| &it.peer).or(request.extensions().get()) {
        return peer.clone();
    }
    match request.extensions().get::<UdsConnectInfo>() {
        Some(socket) => Peer::Socket {
            uid: socket.peer_cred.map(|cred| cred.uid()),
        },
        None => Peer::Anonymous,
    }
}

fn address<In>(request: &Request<In>) -> Option<IpAddr> {
    let connection = request.extensions().get::<ConnectionInfo>();
    connection
        .map(|it| it.address)
        .or(request.extensions().get().copied())
}

fn request_id<In>(request: &Request<In>) -> String {
    let given = request
        .headers()
        .get(REQUEST_ID)
        .and_then(|value| value.to_str().ok());
    match given {
        Some(id) if !id.is_empty() && id.len() <= MAX_REQUEST_ID_LEN => id.to_owned(),
        Some(_) | None => format!("{:016x}", rand::rng().random::<u64>()),
    }
}
