//! Reads the first message of a gRPC body without consuming it.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use shoal_api::limits::MAX_MESSAGE_BYTES;
use tonic::body::Body;

/// The compression flag and the length that precede a message.
const PREFIX_BYTES: usize = 5;

/// Returns the first message. It is empty if the body has none that a handler would accept.
pub(crate) async fn peek_message(body: &mut Body) -> Bytes {
    let mut data = BytesMut::new();
    let mut last = None;
    while message_end(&data).is_some_and(|end| data.len() < end) {
        match body.frame().await {
            Some(Ok(frame)) if frame.is_data() => {
                data.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
            other => {
                (last, *body) = (other, Body::empty());
                break;
            }
        }
    }
    let data = data.freeze();
    let message = message_end(&data)
        .filter(|end| *end <= data.len())
        .map(|end| data.slice(PREFIX_BYTES..end));
    let read = stream::iter([Ok(Frame::data(data))].into_iter().chain(last));
    *body = Body::new(StreamBody::new(read.chain(BodyStream::new(std::mem::take(body)))));
    message.unwrap_or_default()
}

/// Returns the number of bytes to read, or `None` if the message is compressed or too large.
fn message_end(data: &[u8]) -> Option<usize> {
    let Some([compressed, length @ ..]) = data.first_chunk::<PREFIX_BYTES>() else {
        return Some(PREFIX_BYTES);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    (*compressed == 0 && length <= MAX_MESSAGE_BYTES).then(|| PREFIX_BYTES + length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_body_is_unchanged(length in 0..40u8, rest in prop::collection::vec(any::<u8>(), 0..60), chunk in 1..20usize) {
            let all = [&[0, 0, 0, 0, length], &rest[..]].concat();
            let frames = all.chunks(chunk).map(|it| Ok::<_, tonic::Status>(Frame::data(Bytes::copy_from_slice(it))));
            let mut body = Body::new(StreamBody::new(stream::iter(Vec::from_iter(frames))));
            let message = peek_message(&mut body).now_or_never().unwrap();
            prop_assert_eq!(&message[..], rest.get(..length.into()).unwrap_or_default());
            prop_assert_eq!(body.collect().now_or_never().unwrap().unwrap().to_bytes(), all);
        }
    }
}
