//! Downloads one blob: resumes after broken connections, enforces its declared size and verifies its digest.
//! A blocking thread unpacks it as it arrives.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::attempt::{AttemptError, backoff};
use super::{Pull, PullError, RegistryError};
use crate::content::StagedBlob;
use crate::image::manifest::Descriptor;
use crate::image::staging::{LayerPlan, ReceiveError, ReceivedLayer, Staging};
use crate::image::{ImageEvent, blocking};

/// Number of chunks, about 16 KiB each, queued between the network and the unpacking thread.
const QUEUED_CHUNKS: usize = 64;

/// Bytes between progress events: one per second at 2 Mbit/s.
const PROGRESS_INTERVAL_BYTES: u64 = 256 << 10;

/// The download of one blob.
pub(super) struct BlobDownload<'a> {
    pub(super) pull: &'a Pull,
    pub(super) descriptor: &'a Descriptor,
    /// Cancelled when another blob of the same pull fails.
    pub(super) stop: &'a CancellationToken,
    /// Whether the blob is a layer rather than the image's configuration. Only layers report progress.
    pub(super) is_layer: bool,
}

/// The progress of a download.
#[derive(Default)]
struct DownloadState {
    done: u64,
    reported: u64,
    failures: u32,
}

/// The outcome of one connection.
enum AttemptOutcome {
    Ended(FeedOutcome),
    Broken(AttemptError),
}

/// How sending the downloaded chunks to the unpacking thread ended.
enum FeedOutcome {
    Complete,
    /// The unpacking thread stopped receiving. Its result holds the cause.
    ReceiverClosed,
}

/// Downloads a layer's blob, and unpacks it if `plan` is given.
pub(super) async fn fetch_layer(
    fetch: BlobDownload<'_>,
    staging: Arc<Staging>,
    plan: Option<LayerPlan>,
) -> Result<(), PullError> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
    let expected = fetch.descriptor.digest.clone();
    let unpack = plan.is_some();
    let thread_staging = Arc::clone(&staging);
    let receive = blocking(move || receive(&thread_staging, receiver, unpack));
    let feed = async {
        let outcome = fetch.feed(sender).await;
        if unpack && matches!(outcome, Ok(FeedOutcome::Complete)) {
            fetch.pull.progress.send(ImageEvent::LayerUnpacking {
                digest: fetch.descriptor.digest.clone(),
            });
        }
        outcome
    };
    let (outcome, received) = tokio::join!(feed, receive);
    let outcome = outcome?;
    let received = received.ok_or(PullError::Interrupted)?;
    let (blob, layer) = received.map_err(|error| fetch.receive_error(error))?;
    if matches!(outcome, FeedOutcome::ReceiverClosed)
        || blob.size != fetch.descriptor.size
        || blob.digest != expected
    {
        return Err(fetch.mismatch(expected.to_string(), blob.digest.to_string()));
    }
    if let (Some(plan), Some((path, layer))) = (plan, layer) {
        if !plan.accepts(&layer.diff_id) {
            let expected = format!("contents with digest {}", plan.diff_id);
            return Err(fetch.mismatch(expected, format!("contents with digest {}", layer.diff_id)));
        }
        staging.add_layer(plan.chain_id, path, layer.unpacked);
    }
    staging.add_blob(blob);
    fetch
        .pull
        .progress
        .send(ImageEvent::LayerDone { digest: expected });
    Ok(())
}

type UnpackedLayer = Option<(std::path::PathBuf, crate::unpack::Layer)>;

/// The blocking side of a download: writes the blob to disk, and also unpacks it if `unpack` is set.
fn receive(
    staging: &Staging,
    chunks: mpsc::Receiver<Bytes>,
    unpack: bool,
) -> Result<(StagedBlob, UnpackedLayer), ReceiveError> {
    let mut reader = ChunkReader {
        chunks,
        current: Bytes::new(),
    };
    if unpack {
        let ReceivedLayer { blob, path, layer } = staging.receive(reader)?;
        return Ok((blob, Some((path, layer))));
    }
    let mut writer = staging.dir().blob_writer()?;
    let path = writer.path().to_owned();
    // Reading from the channel cannot fail, so any error is a disk error.
    io::copy(&mut reader, &mut writer)
        .map_err(|source| ReceiveError::Disk(crate::content::disk::DiskError::new("write", &path, source)))?;
    Ok((writer.finish(), None))
}

impl BlobDownload<'_> {
    /// Downloads a small blob into memory.
    pub(super) async fn bytes(&self) -> Result<Vec<u8>, PullError> {
        let (sender, mut receiver) = mpsc::channel::<Bytes>(QUEUED_CHUNKS);
        let collect = async {
            let mut bytes = Vec::new();
            while let Some(chunk) = receiver.recv().await {
                bytes.extend_from_slice(&chunk);
            }
            bytes
        };
        let (outcome, bytes) = tokio::join!(self.feed(sender), collect);
        outcome?;
        Ok(bytes)
    }

    /// Sends the blob's chunks to `sender`, resuming after broken connections.
    async fn feed(&self, sender: mpsc::Sender<Bytes>) -> Result<FeedOutcome, PullError> {
        let mut state = DownloadState::default();
        loop {
            let broken = match self.attempt(&sender, &mut state).await? {
                AttemptOutcome::Ended(outcome) => return Ok(outcome),
                AttemptOutcome::Broken(attempt) => attempt,
            };
            let digest = Some(&self.descriptor.digest);
            let waited = backoff(broken, &mut state.failures, digest, &self.pull.progress).await;
            let reference = || self.pull.reference.familiar();
            waited.map_err(|source| PullError::Registry {
                reference: reference(),
                source,
            })?;
        }
    }

    /// Downloads over one connection, starting at `state.done`.
    async fn attempt(
        &self,
        sender: &mpsc::Sender<Bytes>,
        state: &mut DownloadState,
    ) -> Result<AttemptOutcome, PullError> {
        let size = self.descriptor.size;
        let digest = &self.descriptor.digest;
        let opened = self.pull.origin.blob(&self.pull.reference, digest, state.done);
        let opened = tokio::select! {
            () = self.stop.cancelled() => return Err(PullError::Interrupted),
            opened = opened => opened,
        };
        let (mut position, mut stream) = match opened {
            Ok(opened) => opened,
            // 416 Range Not Satisfiable: the blob is shorter than its declared size.
            Err(AttemptError {
                error: RegistryError::Status { status: 416, .. },
                ..
            }) => {
                return Err(self.mismatch(format!("{size} bytes"), format!("{} bytes", state.done)));
            }
            Err(attempt) => return Ok(AttemptOutcome::Broken(attempt)),
        };
        loop {
            let chunk = tokio::select! {
                () = self.stop.cancelled() => return Err(PullError::Interrupted),
                chunk = stream.next() => chunk,
            };
            let mut chunk = match chunk {
                None if state.done == size => return Ok(AttemptOutcome::Ended(FeedOutcome::Complete)),
                None => {
                    return Ok(AttemptOutcome::Broken(
                        self.broken(truncated_error(state.done, size)),
                    ));
                }
                // All bytes have arrived, so the error does not matter.
                Some(Err(_)) if state.done >= size => {
                    return Ok(AttemptOutcome::Ended(FeedOutcome::Complete));
                }
                Some(Err(source)) => return Ok(AttemptOutcome::Broken(self.broken(source))),
                Some(Ok(chunk)) => chunk,
            };
            // Skip bytes that were already received, in case the server ignored the range.
            let duplicate = state.done.saturating_sub(position).min(chunk.len() as u64);
            position += chunk.len() as u64;
            chunk.advance(usize::try_from(duplicate).unwrap_or(0));
            if chunk.is_empty() {
                continue;
            }
            state.done += chunk.len() as u64;
            state.failures = 0;
            if state.done > size {
                return Err(self.mismatch(format!("{size} bytes"), "more".to_owned()));
            }
            self.report_progress(state);
            if sender.send(chunk).await.is_err() {
                return Ok(AttemptOutcome::Ended(FeedOutcome::ReceiverClosed));
            }
        }
    }

    fn report_progress(&self, state: &mut DownloadState) {
        let is_due =
            state.done - state.reported >= PROGRESS_INTERVAL_BYTES || state.done == self.descriptor.size;
        if self.is_layer && is_due {
            state.reported = state.done;
            let digest = self.descriptor.digest.clone();
            let total = self.descriptor.size;
            self.pull.progress.send(ImageEvent::LayerProgress {
                digest,
                bytes: state.done,
                total,
            });
        }
    }

    fn broken(&self, source: io::Error) -> AttemptError {
        self.pull.origin.broken(&self.pull.reference, source)
    }

    fn mismatch(&self, expected: String, found: String) -> PullError {
        let reference = self.pull.reference.familiar();
        PullError::Mismatch {
            reference,
            digest: self.descriptor.digest.clone(),
            expected,
            found,
        }
    }

    fn receive_error(&self, error: ReceiveError) -> PullError {
        let reference = self.pull.reference.familiar();
        let digest = self.descriptor.digest.clone();
        match error {
            ReceiveError::Disk(source) => PullError::Disk { reference, source },
            ReceiveError::Unpack(source) => PullError::Unpack {
                reference,
                digest,
                source,
            },
        }
    }
}

fn truncated_error(done: u64, size: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("{done} of {size} bytes arrived"),
    )
}

/// A blocking reader over the chunk channel. Returns EOF when the sender is dropped.
struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
