//! A channel wrapper that notifies the user when the daemon is slow to respond.
//!
//! A stopped or hung daemon still accepts connections and requests. There is no safe upper bound for a
//! response, so the request keeps waiting after the notice.

use crate::output::note;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tonic::{
    body::Body,
    codegen::http::{HeaderValue, Request, Response},
};
use tower::Service;

/// How long to wait for response headers before printing the notice.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

/// The header that names the target node.
const NODE_HEADER: &str = "shoal-node";

/// A channel that sets the target node and reports slow responses.
#[derive(Clone, Debug)]
pub(crate) struct SlowNotice<S> {
    inner: S,
    /// The daemon's address, for display.
    daemon: Arc<str>,
    delay: Duration,
    /// Whether the notice was printed. It appears once per command.
    notified: Arc<AtomicBool>,
    /// The target node, if it is not the daemon's own.
    node: Option<HeaderValue>,
}

impl<S> SlowNotice<S> {
    pub(super) fn new(inner: S, daemon: String) -> Self {
        Self {
            inner,
            daemon: daemon.into(),
            delay: NOTICE_DELAY,
            notified: Arc::default(),
            node: None,
        }
    }

    /// Directs calls to `node`.
    pub(super) fn for_node(self, node: Option<HeaderValue>) -> Self {
        Self { node, ..self }
    }
}

impl<S> Service<Request<Body>> for SlowNotice<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(node) = &self.node {
            request.headers_mut().insert(NODE_HEADER, node.clone());
        }
        let daemon = self.daemon.clone();
        let delay = self.delay;
        let notified = self.notified.clone();
        let response = self.inner.call(request);
        Box::pin(async move {
            tokio::pin!(response);
            if let Ok(response) = tokio::time::timeout(delay, &mut response).await {
                return response;
            }
            if !notified.swap(true, Ordering::Relaxed) {
                note(&notice_text(&daemon, delay));
            }
            response.await
        })
    }
}

fn notice_text(daemon: &str, delay: Duration) -> String {
    format!(
        "Waiting: the daemon at {daemon} has not answered for {} s. It may be waiting for a leader, a registry or \
         another node. If this continues, check whether it is stopped and read its log.",
        delay.as_secs()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    async fn respond(notified: Arc<AtomicBool>, late: bool) -> Result<Response<Body>, Infallible> {
        while late && !notified.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        Ok(Response::new(Body::empty()))
    }

    /// Returns whether the notice is printed. If `late`, the daemon responds only after the notice.
    async fn is_notified(delay: Duration, late: bool) -> bool {
        let notified = Arc::<AtomicBool>::default();
        let seen = notified.clone();
        let daemon = tower::service_fn(move |_: Request<Body>| respond(seen.clone(), late));
        let mut channel = SlowNotice {
            delay,
            notified: notified.clone(),
            ..SlowNotice::new(daemon, "/run/x.sock".to_owned())
        };
        channel.call(Request::new(Body::empty())).await.unwrap();
        notified.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn slow_response_prints_notice_and_completes() {
        assert!(is_notified(Duration::ZERO, true).await);
        assert!(!is_notified(Duration::MAX, false).await);
    }
}
