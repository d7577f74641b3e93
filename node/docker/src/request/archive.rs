//! Completes an uploaded tar archive that has no end-of-archive marker.
//!
//! `shoald` requires the marker, to detect truncation. Docker does not, and many clients omit it. Here HTTP
//! shows whether the body is complete, so the marker can be added safely.

use bytes::Bytes;
use futures::{Stream, StreamExt, future::ready, stream};
use std::io;

const BLOCK_BYTES: usize = 512;
/// The first bytes of gzip, zstd, bzip2 and xz streams.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zX"];

/// Passes on `chunks` up to the first error. If they end without one and are whole uncompressed blocks, appends
/// a marker. An additional one is harmless.
pub(super) fn terminated(chunks: impl Stream<Item = io::Result<Bytes>>) -> impl Stream<Item = Vec<u8>> {
    let with_end = chunks.map(Some).chain(stream::iter([None]));
    with_end.scan((Vec::new(), 0), |(start, partial), chunk| {
        ready(match chunk {
            Some(Ok(chunk)) => {
                start.extend(chunk.iter().copied().take(4_usize.saturating_sub(start.len())));
                *partial = (*partial + chunk.len()) % BLOCK_BYTES;
                Some(Vec::from(chunk))
            }
            None if *partial == 0 && !COMPRESSED.iter().any(|magic| start.starts_with(magic)) => {
                Some(vec![0; 2 * BLOCK_BYTES])
            }
            Some(Err(_)) | None => None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn adds_a_marker_only_to_a_complete_plain_archive() {
        let length = |chunks: Vec<io::Result<Bytes>>| {
            terminated(stream::iter(chunks))
                .concat()
                .now_or_never()
                .unwrap()
                .len()
        };
        let data = |start: &[u8], length: usize| Ok([start, &vec![1; length - start.len()]].concat().into());
        assert_eq!(length(vec![]), 1024);
        assert_eq!(length(vec![data(b"", 500), data(b"", 12)]), 1536);
        assert_eq!(length(vec![data(b"", 500)]), 500);
        assert_eq!(length(vec![data(b"\x1f\x8b", 512)]), 512);
        assert_eq!(length(vec![data(b"", 512), Err(io::Error::other("reset"))]), 512);
    }
}
