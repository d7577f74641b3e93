//! The tower layer that applies the access guard to all services. It authenticates, authorizes and logs each
//! call, and gives it a request id.
//!
//! A rejected call never reaches a handler. Errors carry the request id in their details.

use super::{AccessGuard, Caller, ON_BEHALF_OF, Peer};
use crate::routing::{Router, RoutingLayer};
use http::{HeaderValue, Request, Response};
use rand::Rng;
use shoal_api::convert::{Details, error_details, status};
use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{Status, service::Routes, transport::server::UdsConnectInfo};
use tower::{Layer, Service};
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
    S: Service<Request<In>, Response = Response<Out>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
    In: Send + 'static,
    Out: Default + Send + 'static,
{
    type Response = Response<Out>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Out>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // Only the original has been polled for readiness, so it handles the call and the clone takes its
        // place.
        let clone = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, clone);
        Box::pin(handle_call(inner, Arc::clone(&self.guard), request))
    }
}

/// Authorizes one call and passes it to `inner`, which must be ready.
pub(crate) async fn handle_call<S, In, Out>(
    mut inner: S,
    guard: Arc<AccessGuard>,
    mut request: Request<In>,
) -> Result<Response<Out>, Infallible>
where
    S: Service<Request<In>, Response = Response<Out>, Error = Infallible>,
    Out: Default,
{
    let request_id = request_id(&request);
    let on_behalf_of = request.headers_mut().remove(ON_BEHALF_OF);
    let path = request.uri().path().to_owned();
    let _in_progress = guard.track_call(&path);
    let (peer, via) = match guard
        .effective_caller(peer(&request), on_behalf_of.as_ref())
        .await
    {
        Ok(caller) => caller,
        Err(details) => {
            return Ok(status(Details {
                request_id,
                ..*details
            })
            .into_http());
        }
    };
    if let Some(refusal) = guard.reject_older_epoch(&path, &peer, request.headers()) {
        return Ok(refusal.into_http());
    }
    if let Err(mut details) = guard.admit(&path, &peer).await {
        tracing::debug!(%path, ?peer, request_id, refusal = %details.message, "call denied");
        details.request_id = request_id;
        return Ok(status(*details).into_http());
    }
    let span = tracing::info_span!("call", %path, %request_id);
    request.extensions_mut().insert(Caller {
        peer,
        request_id: request_id.clone(),
        via,
    });
    let response = inner.call(request).instrument(span.clone()).await?;
    Ok(span.in_scope(|| tag_response(response, &request_id, &path)))
}

/// Adds the request id to a response's metadata and to its error details.
fn tag_response<Out: Default>(mut response: Response<Out>, request_id: &str, path: &str) -> Response<Out> {
    if let Some(error) = Status::from_header_map(response.headers()).filter(|s| s.code() != tonic::Code::Ok) {
        let mut details = error_details(&error);
        if details.message.is_empty() && error.code() == tonic::Code::Unimplemented {
            details.message = format!("{path} is not served here");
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

fn peer<In>(request: &Request<In>) -> Peer {
    if let Some(peer) = request.extensions().get::<Peer>() {
        return peer.clone();
    }
    match request.extensions().get::<UdsConnectInfo>() {
        Some(socket) => Peer::Socket {
            uid: socket.peer_cred.map(|cred| cred.uid()),
        },
        None => Peer::Anonymous,
    }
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
