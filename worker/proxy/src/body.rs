//! The bodies that pass through the proxy, and the responses that it makes itself.
//!
//! Bodies are streamed. Each frame postpones the deadlines for silence.

use crate::{
    client::{Client, Deadline},
    early_response::ClientBody,
    exchange::Exchange,
    table::Route,
};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tower::BoxError;

/// A task's response body, or the proxy's own.
pub(crate) type Content = Either<Incoming, Full<Bytes>>;

/// The status and the reason with which the proxy fails a request. The reason never quotes the request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal(pub(crate) StatusCode, pub(crate) &'static str);

/// A request's body. The default is empty.
#[derive(Default)]
pub(crate) struct RequestBody(Option<Upload>);

struct Upload {
    body: ClientBody,
    client: Arc<Client>,
    progress: Arc<UploadProgress>,
    /// The number of bytes that the route still allows.
    remaining: u64,
}

pub(crate) struct UploadProgress {
    /// The deadline for the response's headers.
    pub(crate) deadline: Deadline,
    timeout: Duration,
    pub(crate) is_too_large: AtomicBool,
}

/// Completes when a response of unknown length must make way for an update, with the error for the client if it needs one.
pub(crate) type Cutoff = Pin<Box<dyn Future<Output = Option<&'static str>> + Send>>;

impl UploadProgress {
    /// Returns the time since the task last accepted a part of the body.
    pub(crate) fn silence(&self) -> Duration {
        self.timeout.saturating_sub(self.deadline.time_left())
    }
}

pub(crate) struct ResponseBody {
    pub(crate) content: Content,
    /// `None` if a tunnel has taken it over.
    pub(crate) exchange: Option<Box<Exchange>>,
}

pub(crate) fn text_response(status: StatusCode, text: String) -> Response<Content> {
    let mut response = Response::new(Either::Right(Full::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

impl Refusal {
    pub(crate) fn into_response(self) -> Response<Content> {
        let Self(status, reason) = self;
        let mut response = text_response(status, format!("{status}: {reason}\n"));
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(r#"Basic realm="Restricted", charset="UTF-8""#);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

impl RequestBody {
    pub(crate) fn new(body: ClientBody, client: &Arc<Client>, route: &Route) -> Self {
        let timeout = route.timeout();
        Self((!body.is_end_stream()).then(|| Upload {
            body,
            client: Arc::clone(client),
            progress: Arc::new(UploadProgress {
                deadline: Deadline::after(timeout),
                timeout,
                is_too_large: false.into(),
            }),
            remaining: route.spec.options.max_body.map_or(u64::MAX, |it| it.0),
        }))
    }

    /// Returns the progress of the body, unless it is empty.
    pub(crate) fn progress(&self) -> Option<Arc<UploadProgress>> {
        self.0.as_ref().map(|upload| Arc::clone(&upload.progress))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(upload) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(&mut upload.body).poll_frame(cx));
        upload.progress.deadline.extend(upload.progress.timeout);
        upload.client.deadline.extend(upload.progress.timeout);
        let length = frame
            .iter()
            .flatten()
            .find_map(Frame::data_ref)
            .map_or(0, Bytes::len) as u64;
        if length > upload.remaining {
            upload.progress.is_too_large.store(true, Ordering::Relaxed);
            return Poll::Ready(Some(Err(crate::limits::TOO_LARGE.1.into())));
        }
        upload.remaining -= length;
        Poll::Ready(frame.map(|it| Ok(it?)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|upload| upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or(SizeHint::with_exact(0), |upload| upload.body.size_hint())
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = <Content as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { content, exchange } = &mut *self;
        let Some(exchange) = exchange else {
            return Pin::new(content).poll_frame(cx);
        };
        if let Some(Poll::Ready(error)) = exchange.cutoff.as_mut().map(|it| it.as_mut().poll(cx)) {
            (*content, exchange.cutoff, exchange.error) = (Either::Right(Full::default()), None, error);
            return Poll::Ready(error.map(|it| Err(it.into())));
        }
        let frame = Pin::new(content).poll_frame(cx);
        match &frame {
            Poll::Ready(Some(Ok(frame))) => exchange.add_bytes(frame.data_ref().map_or(0, Bytes::len)),
            Poll::Ready(Some(Err(_))) => exchange.blame_task("the task broke off its response"),
            Poll::Ready(None) | Poll::Pending => {}
        }
        match (&mut exchange.trial, &frame) {
            (Some(trial), Poll::Ready(frame)) => {
                trial.receive(frame.iter().flatten().find_map(Frame::trailers_ref));
            }
            (Some(trial), Poll::Pending) => trial.wait_for_task(),
            (None, _) => {}
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
