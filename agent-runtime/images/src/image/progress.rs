//! Progress events of image operations.
//!
//! Sending never blocks, so events may be dropped. They are for display only; the result is the operation's
//! return value.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::digest::Digest;
use super::reference::Reference;

/// Capacity of the event channel. Further events are dropped.
const CHANNEL_CAPACITY: usize = 512;

/// Channel slots that byte-count events may not use. Those events are safe to drop, since each supersedes the
/// previous one. The reserve holds all other events of a 100-layer image, however slow the reader is.
const RESERVED_SLOTS: usize = 448;

/// A progress event of a load, import, pull or push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageEvent {
    /// The reference was resolved to this manifest or index.
    Resolved { reference: Reference, digest: Digest },
    /// Bytes of the archive read so far.
    Reading { bytes: u64 },
    /// The layer is already present.
    LayerExists { digest: Digest },
    /// The layer is queued for download. Sent for all layers before any is downloaded.
    LayerWaiting { digest: Digest, total: u64 },
    /// Compressed bytes of a layer downloaded so far. They are unpacked as they arrive.
    LayerProgress { digest: Digest, bytes: u64, total: u64 },
    /// Bytes of a layer uploaded so far.
    LayerPushing { digest: Digest, bytes: u64, total: u64 },
    /// The layer is complete and is being unpacked.
    LayerUnpacking { digest: Digest },
    /// The layer is verified and unpacked.
    LayerDone { digest: Digest },
    /// The download has not started, for this reason.
    Waiting { reason: String },
    /// A download failed and is being retried.
    Retrying {
        digest: Option<Digest>,
        attempt: u32,
        reason: String,
    },
    /// All data has arrived and is being synced to disk.
    Committing,
    /// The image is usable under these names.
    Done { image: Digest, names: Vec<Reference> },
}

/// A sender of progress events. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Progress(Option<mpsc::Sender<ImageEvent>>);

impl Progress {
    /// Returns a sender that discards all events.
    #[must_use]
    pub fn none() -> Self {
        Self(None)
    }

    /// Returns a sender and its event stream, which ends when all clones of the sender are dropped.
    #[must_use]
    pub fn channel() -> (Self, ReceiverStream<ImageEvent>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        (Self(Some(sender)), ReceiverStream::new(receiver))
    }

    /// Sends an event, or drops it if the receiver lags or has closed.
    pub fn send(&self, event: ImageEvent) {
        if let Some(sender) = &self.0 {
            let is_byte_count = matches!(
                event,
                ImageEvent::LayerProgress { .. }
                    | ImageEvent::LayerPushing { .. }
                    | ImageEvent::Reading { .. }
            );
            if is_byte_count && sender.capacity() <= RESERVED_SLOTS {
                return;
            }
            // Dropping the event is intended if the channel is full or closed.
            drop(sender.try_send(event));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_stream::StreamExt;

    #[tokio::test]
    async fn slow_reader_misses_only_byte_counts() {
        let (progress, events) = Progress::channel();
        let digest = Digest::of(b"layer");
        for bytes in 0..10_000 {
            progress.send(ImageEvent::LayerProgress {
                digest: digest.clone(),
                bytes,
                total: 10_000,
            });
            if bytes % 100 == 0 {
                progress.send(ImageEvent::LayerDone {
                    digest: digest.clone(),
                });
            }
        }
        progress.send(ImageEvent::Committing);
        drop(progress);
        let events: Vec<ImageEvent> = events.collect().await;
        let steps = events
            .iter()
            .filter(|event| !matches!(event, ImageEvent::LayerProgress { .. }))
            .count();
        assert_eq!((steps, events.last()), (101, Some(&ImageEvent::Committing)));
        assert!(events.len() <= CHANNEL_CAPACITY && events.len() > steps);
    }
}
