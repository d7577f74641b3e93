//! A request body that is drained when dropped.
//!
//! A request may be rejected before its body is read. Without draining, the client would report a broken pipe
//! instead of the error.

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll},
};
use tokio::runtime::Handle;

/// Maximum number of bytes to drain.
const MAX_DRAIN_BYTES: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct DrainOnDrop(Option<Incoming>);

impl From<Incoming> for DrainOnDrop {
    fn from(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl Body for DrainOnDrop {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        let rest = self.0.take().filter(|body| !body.is_end_stream());
        if let (Some(rest), Ok(runtime)) = (rest, Handle::try_current()) {
            runtime.spawn(discard(rest));
        }
    }
}

async fn discard(mut rest: Incoming) {
    let mut budget = MAX_DRAIN_BYTES;
    while let Some(Ok(frame)) = rest.frame().await {
        let len = frame.data_ref().map_or(0, Buf::remaining);
        match budget.checked_sub(len) {
            Some(remaining) => budget = remaining,
            None => return,
        }
    }
}
