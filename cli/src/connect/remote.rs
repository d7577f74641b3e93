//! Sends requests to a remote cluster, failing over between its managers.
//!
//! A request is retried only if it cannot take effect twice; writes carry a request ID so that managers can
//! detect a repeat. Responses list the current managers, which are saved beside the CLI context for the next
//! command.

use super::mark_first_try;
use crate::{
    context::{Learned, add_missing},
    output::note,
};
use http_body_util::{BodyExt, Full};
use shoal_api::{
    access::is_retryable,
    call::{Connection, Managers},
    convert::error_details,
    v1::ErrorCode,
};
use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{HeaderMap, HeaderValue, Request, Response, header::AUTHORIZATION},
};
use tower::{BoxError, Service, ServiceExt};

/// How long to keep retrying. A leader election takes about a second, and a follower delays its response
/// until the election is over.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a request waits before it starts probing whether the manager's host is still up.
const PROBE_PERIOD: Duration = Duration::from_millis(300);
/// Size of the gRPC message prefix: the compression flag and the length.
const FRAME_BYTES: usize = 5;
/// RPCs with streaming requests, which cannot be replayed.
const STREAMING_RPCS: [&str; 9] = [
    "/shoal.v1.Dashboard/Tunnel",
    "/shoal.v1.Exec/Attach",
    "/shoal.v1.Exec/Run",
    "/shoal.v1.Local/ContainerPathWrite",
    shoal_api::forward::FORWARD_PORT_PATH,
    "/shoal.v1.Local/ImageBuild",
    "/shoal.v1.Local/ImageImport",
    "/shoal.v1.Local/ImageLoad",
    "/shoal.v1.Local/VolumeImport",
];
/// The header that lists the managers as comma-separated `host:port`.
const MANAGERS_HEADER: &str = "shoal-managers";

#[derive(Clone, Debug)]
pub(crate) struct Remote(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    managers: Managers,
    /// The connection to the last manager that responded.
    connection: Mutex<Option<Connection>>,
    /// The context in which to save the managers' addresses.
    context: Option<String>,
    authorization: Option<HeaderValue>,
}

impl Remote {
    pub(super) fn new(
        managers: Managers,
        connection: Connection,
        context: Option<String>,
        authorization: Option<HeaderValue>,
    ) -> Self {
        Self(Arc::new(Inner {
            managers,
            connection: Mutex::new(Some(connection)),
            context,
            authorization,
        }))
    }

    async fn send_with_retry(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        if STREAMING_RPCS.contains(&request.uri().path()) {
            // A stream cannot fail over, so it gets a connection with longer timeouts.
            let address = self.get_or_connect().await?.address;
            let connection = self.0.managers.connect_for_stream(&address).await?;
            return Ok(connection.channel.oneshot(request).await?);
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let message = body.get(FRAME_BYTES..).unwrap_or_default();
        let may_repeat = is_retryable(head.uri.path(), message);
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut is_first = true;
        loop {
            let mut request = Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            if is_first {
                request = mark_first_try(request);
                is_first = false;
            }
            let response = self.send_once(request, may_repeat).await;
            let should_retry = match &response {
                Ok(response) => is_transient_error(response.headers()),
                Err(_) => true,
            };
            if !should_retry || !may_repeat || Instant::now() >= deadline {
                return response;
            }
            self.switch_manager();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send_once(&self, request: Request<Body>, may_repeat: bool) -> Result<Response<Body>, BoxError> {
        let connection = self.get_or_connect().await?;
        let response = tokio::select! {
            response = connection.channel.clone().oneshot(request) => response?,
            _ = self.0.managers.failover(&connection, PROBE_PERIOD), if may_repeat => {
                return Err(format!("the manager at {} is unreachable", connection.address).into());
            }
        };
        self.update_managers(response.headers());
        Ok(response)
    }

    /// Returns the current connection, or connects to any manager.
    async fn get_or_connect(&self) -> Result<Connection, BoxError> {
        let current = self.connection().clone();
        let connection = match current {
            Some(connection) => connection,
            None => self.0.managers.connect().await?,
        };
        *self.connection() = Some(connection.clone());
        Ok(connection)
    }

    /// Drops the current connection, so that the next request tries another manager first.
    fn switch_manager(&self) {
        if let Some(connection) = self.connection().take() {
            self.0.managers.avoid(&connection.address);
        }
    }

    /// Updates the manager addresses from the response headers, so that the context survives membership
    /// changes.
    fn update_managers(&self, headers: &HeaderMap) {
        let header = headers
            .get(MANAGERS_HEADER)
            .and_then(|header| header.to_str().ok());
        let (Some(header), Some(context)) = (header, &self.0.context) else {
            return;
        };
        let addresses: Vec<String> = header.split(',').map(str::to_owned).collect();
        // Keep the known ones: this client may be unable to reach the addresses that the managers use.
        let mut all = self.0.managers.subscribe().borrow().clone();
        if addresses.iter().all(|it| all.contains(it)) {
            return;
        }
        if let Err(error) = Learned::Managers.save(context, &addresses) {
            note(&format!(
                "Cannot update the manager addresses of the context {context}: {error:#}"
            ));
        }
        add_missing(&mut all, addresses);
        self.0.managers.set(all);
    }

    /// Locks the connection. Ignoring a poisoned lock is safe: each update is a single assignment.
    fn connection(&self) -> std::sync::MutexGuard<'_, Option<Connection>> {
        self.0.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the response is an error that another manager, or a later attempt, might not return.
fn is_transient_error(headers: &HeaderMap) -> bool {
    let status = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    status.is_some_and(|status| {
        let code = error_details(&status).code();
        matches!(
            code,
            ErrorCode::NotLeader | ErrorCode::OutcomeUnknown | ErrorCode::Unavailable
        )
    })
}

impl Service<Request<Body>> for Remote {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request
            .headers_mut()
            .extend(self.0.authorization.clone().map(|value| (AUTHORIZATION, value)));
        Box::pin(self.clone().send_with_retry(request))
    }
}
