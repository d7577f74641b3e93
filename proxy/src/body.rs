//! The bodies that pass through the proxy, and the responses that it makes itself.
//!
//! Bodies are streamed. Each frame postpones the deadlines for silence.

use crate::{
    client::{Client, Deadline},
    early_response::ClientBody,
    exchange::Exchange,
};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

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
    /// The deadline for the response's headers.
    deadline: Arc<Deadline>,
    timeout: Duration,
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
    pub(crate) fn new(body: ClientBody, client: &Arc<Client>, timeout: Duration) -> Self {
        Self((!body.is_end_stream()).then(|| Upload {
            body,
            client: Arc::clone(client),
            deadline: Arc::new(Deadline::after(timeout)),
            timeout,
        }))
    }

    /// Returns the deadline that the body postpones, unless it is empty.
    pub(crate) fn deadline(&self) -> Option<Arc<Deadline>> {
        self.0.as_ref().map(|upload| Arc::clone(&upload.deadline))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(upload) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(&mut upload.body).poll_frame(cx));
        upload.deadline.extend(upload.timeout);
        upload.client.deadline.extend(upload.timeout);
        Poll::Ready(frame)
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
        let frame = ready!(Pin::new(&mut self.content).poll_frame(cx));
        match (&mut self.exchange, &frame) {
            (Some(exchange), Some(Ok(frame))) => exchange.add_bytes(frame.data_ref().map_or(0, Bytes::len)),
            (Some(exchange), Some(Err(_))) => exchange.error = Some("the task broke off its response"),
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
