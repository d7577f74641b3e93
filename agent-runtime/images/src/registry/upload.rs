//! Request bodies of a push. Each can be sent again, after a redirect or with a new token.
//!
//! Blob files are read at explicit offsets, so that an abandoned request cannot move the file position of the
//! next one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use reqwest::{Body, RequestBuilder, header};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::image::{Digest, ImageEvent, Progress};

/// Size of one read from a blob's file.
const CHUNK_BYTES: usize = 128 << 10;

/// Bytes between two progress events.
const PROGRESS_INTERVAL_BYTES: u64 = 1 << 20;

/// The body of a request.
pub(super) enum Upload<'a> {
    Empty,
    Manifest { bytes: &'a [u8], media_type: &'a str },
    Blob(BlobFile),
}

#[derive(Clone)]
pub(super) struct BlobFile {
    pub(super) file: Arc<File>,
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) progress: Progress,
}

impl Upload<'_> {
    /// Adds the body and its headers to a request. Some front ends refuse even an empty `POST` without `Content-Length`.
    pub(super) fn attach(&self, request: RequestBuilder, activity: &Arc<Notify>) -> RequestBuilder {
        let (body, length, media_type) = match self {
            Self::Empty => return request.header(header::CONTENT_LENGTH, 0),
            Self::Manifest { bytes, media_type } => (bytes.to_vec().into(), bytes.len() as u64, *media_type),
            Self::Blob(blob) => {
                let body = Body::wrap(BlobBody {
                    blob: blob.clone(),
                    activity: Arc::clone(activity),
                    reading: None,
                    sent: 0,
                });
                (body, blob.size, "application/octet-stream")
            }
        };
        let request = request.header(header::CONTENT_LENGTH, length);
        request.header(header::CONTENT_TYPE, media_type).body(body)
    }
}

struct BlobBody {
    blob: BlobFile,
    activity: Arc<Notify>,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
    sent: u64,
}

impl BlobBody {
    fn read_next(&self) -> JoinHandle<io::Result<Bytes>> {
        let file = Arc::clone(&self.blob.file);
        let offset = self.sent;
        let left = usize::try_from(self.blob.size - offset).unwrap_or(usize::MAX);
        tokio::task::spawn_blocking(move || {
            let mut chunk = vec![0; left.min(CHUNK_BYTES)];
            file.read_exact_at(&mut chunk, offset)?;
            Ok(chunk.into())
        })
    }

    fn advance(&mut self, bytes: u64) {
        self.activity.notify_one();
        self.sent += bytes;
        if self.sent % PROGRESS_INTERVAL_BYTES < bytes || self.sent == self.blob.size {
            self.blob.progress.send(ImageEvent::LayerPushing {
                digest: self.blob.digest.clone(),
                bytes: self.sent,
                total: self.blob.size,
            });
        }
    }
}

impl http_body::Body for BlobBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.sent == self.blob.size {
            return Poll::Ready(None);
        }
        let reading = self.reading.take().unwrap_or_else(|| self.read_next());
        let read = ready!(Pin::new(self.reading.insert(reading)).poll(context));
        self.reading = None;
        let chunk = read.map_err(io::Error::other)??;
        self.advance(chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.blob.size - self.sent)
    }
}
