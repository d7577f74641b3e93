//! Fuzzes the control protocol of `shoal-net`. Any input decodes to messages or an error. Each message
//! survives a round trip and can be applied to the DNS table.

use shoal_overlay_net::message::{FrameDecoder, Request, encode_frame};
use shoal_overlay_net::serve::names::Names;

/// Called by the fuzz target, and with random input by `tests/fuzz.rs`.
pub(crate) fn frames(bytes: &[u8]) {
    let mut frames = FrameDecoder::default();
    frames.input().extend_from_slice(bytes);
    let mut names = Names::default();
    while let Ok(Some(message)) = frames.take::<Request>() {
        let mut again = FrameDecoder::default();
        let written = encode_frame(&message).expect("a decoded message can be encoded");
        again.input().extend_from_slice(&written);
        let read = again
            .take::<Request>()
            .expect("an encoded message can be decoded");
        assert_eq!(read.as_ref(), Some(&message));
        if let Request::Update(update) = &message {
            names.apply(update);
        }
    }
}
