//! Delivers a response that arrives before the request's body has ended, such as 413 or a denial.
//!
//! A reset that reached the client while it is still sending would lose that response.

use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::timeout;

/// The limits for discarding the rest of a body, in total and for silence. They are nginx's defaults.
const MAX_LINGER: Duration = Duration::from_secs(30);
const MAX_LINGER_SILENCE: Duration = Duration::from_secs(5);

/// A client's body, whose rest is read and discarded when it is dropped.
pub(crate) struct ClientBody {
    /// `None` once it has ended.
    body: Option<Incoming>,
    /// Set while the client waits for `100 Continue`, which the first read sends.
    is_withheld: bool,
}

impl ClientBody {
    pub(crate) fn new(body: Incoming, headers: &HeaderMap) -> Self {
        Self {
            body: Some(body),
            is_withheld: headers.contains_key(header::EXPECT),
        }
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.is_withheld = false;
        let frame = self
            .body
            .as_mut()
            .map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx));
        self.body.take_if(|_| matches!(frame, Poll::Ready(None)));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        if let Some(mut body) = self
            .body
            .take_if(|body| !self.is_withheld && !body.is_end_stream())
        {
            tokio::spawn(timeout(MAX_LINGER, async move {
                while let Ok(Some(Ok(_discarded))) = timeout(MAX_LINGER_SILENCE, body.frame()).await {}
            }));
        }
    }
}
