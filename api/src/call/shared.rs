//! Sends a call on a connection that earlier calls have used, or on a new one if that connection has broken.
//!
//! A connection to a host that has rebooted looks healthy until something is sent on it, and a call that fails then may or
//! may not have reached its handler. So a connection that has been quiet must first answer a harmless call.

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame};
use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tonic::{Status, body::Body, transport::Channel};
use tower::ServiceExt as _;

/// A connection that has delivered a response within this time is used without a test. No host reboots that quickly.
const FRESH_FOR: Duration = Duration::from_millis(200);

/// A connection that needs longer to answer the test is replaced.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Every caller may make this call to a manager, and a worker answers that it has no such method.
const TEST_URI: &str = "/shoal.v1.Ca/GetRootCertificate";

/// A connection that several calls use. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SharedChannel {
    channel: Channel,
    responded_at: Arc<Mutex<Instant>>,
}

/// The reason why a call got no response.
#[derive(Debug)]
pub enum SendError<E> {
    /// No connection could be opened, so the call had no effect.
    Connect(E),
    /// The connection broke, for this reason. The call may have had its effect.
    Broken(String),
}

/// A request's body that another attempt can take back as long as nothing of it has been read.
#[derive(Clone)]
struct Unread(Arc<Mutex<Option<Body>>>);

struct AttemptBody {
    unread: Unread,
    body: Option<Body>,
}

impl SharedChannel {
    pub fn new(channel: Channel) -> Self {
        Self {
            channel,
            responded_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Returns the channel if its other end still responds.
    pub async fn if_alive(&self) -> Option<Channel> {
        if locked(&self.responded_at).elapsed() >= FRESH_FOR {
            let test = Request::post(TEST_URI).header("content-type", "application/grpc");
            let test = test.body(Body::empty()).ok()?;
            timeout(TEST_TIMEOUT, self.call(test)).await.ok()?.ok()?;
        }
        Some(self.channel.clone())
    }

    /// Sends a call on the `cached` connection. If it cannot reach its handler there, sends it once on one from `open`.
    pub async fn send<E>(
        cached: Option<Self>,
        open: impl Future<Output = Result<Self, E>>,
        request: Request<Body>,
    ) -> Result<Response<Body>, SendError<E>> {
        let (head, mut body) = request.into_parts();
        if let Some(cached) = cached
            && cached.if_alive().await.is_some()
        {
            let unread = Unread(Arc::new(Mutex::new(Some(body))));
            let attempt = AttemptBody {
                unread: unread.clone(),
                body: None,
            };
            match cached
                .call(Request::from_parts(head.clone(), Body::new(attempt)))
                .await
            {
                Ok(response) => return Ok(response),
                Err(reason) => body = locked(&unread.0).take().ok_or(SendError::Broken(reason))?,
            }
        }
        let connection = open.await.map_err(SendError::Connect)?;
        connection
            .call(Request::from_parts(head, body))
            .await
            .map_err(SendError::Broken)
    }

    async fn call(&self, request: Request<Body>) -> Result<Response<Body>, String> {
        let response = self.channel.clone().oneshot(request).await;
        // The outermost error only says "transport error".
        let response = response.map_err(|error| match std::error::Error::source(&error) {
            Some(cause) => shoal_core::error_chain(cause),
            None => error.to_string(),
        })?;
        *locked(&self.responded_at) = Instant::now();
        Ok(response)
    }
}

impl HttpBody for AttemptBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.body.is_none() {
            let body = locked(&self.unread.0).take();
            self.body = body;
        }
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(Some(Err(Status::cancelled("the call was repeated")))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_some_and(HttpBody::is_end_stream)
    }
}

/// Ignoring a poisoned lock is safe: each update is a single assignment.
fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
