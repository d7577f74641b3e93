//! Converts the runtime's image events into progress messages and streams them to the client.
//!
//! Used by `load`, `import` and `pull`. A slow client never delays the operation.

use shoal_api::v1::{self, LayerStep, image_progress::Progress as Wire};
use shoal_images::image::{ImageEvent, Progress};
use std::future::Future;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Status;

/// Number of messages buffered for a slow client. The runtime drops events that do not fit.
const QUEUE_CAPACITY: usize = 64;

pub(super) type ProgressMessage = Result<v1::ImageProgress, Status>;

/// Runs an operation and streams its progress, followed by the resulting images or the error.
///
/// The operation is cancelled when the client disconnects.
pub(super) fn stream<F>(work: impl FnOnce(Progress) -> F) -> ReceiverStream<ProgressMessage>
where
    F: Future<Output = Result<Vec<v1::ImageDone>, Status>> + Send + 'static,
{
    let (responses, stream) = mpsc::channel(QUEUE_CAPACITY);
    let (progress, mut events) = Progress::channel();
    let work = work(progress);
    tokio::spawn(async move {
        tokio::pin!(work);
        let result = loop {
            tokio::select! {
                result = &mut work => break result,
                () = responses.closed() => return,
                Some(event) = events.next() => forward(&responses, event).await,
            }
        };
        while let Some(event) = futures::FutureExt::now_or_never(events.next()).flatten() {
            forward(&responses, event).await;
        }
        match result {
            Ok(images) => {
                for done in images {
                    send(&responses, Ok(Wire::Done(done))).await;
                }
            }
            Err(status) => send(&responses, Err(status)).await,
        }
    });
    ReceiverStream::new(stream)
}

async fn send(responses: &mpsc::Sender<ProgressMessage>, progress: Result<Wire, Status>) {
    let response = progress.map(|progress| v1::ImageProgress {
        progress: Some(progress),
    });
    // Ignore send errors: `stream` detects a disconnected client and cancels the operation.
    drop(responses.send(response).await);
}

async fn forward(responses: &mpsc::Sender<ProgressMessage>, event: ImageEvent) {
    let layer = |digest: &dyn ToString, done_bytes, total_bytes, step: LayerStep| {
        Wire::Layer(v1::LayerProgress {
            digest: digest.to_string(),
            done_bytes,
            total_bytes,
            step: step.into(),
        })
    };
    let wire = match event {
        ImageEvent::Resolved { reference, digest } => Wire::Status(format!("{reference} is {digest}")),
        ImageEvent::Reading { bytes } => Wire::Status(format!("read {bytes} bytes of the archive")),
        ImageEvent::LayerExists { digest } => layer(&digest, 0, 0, LayerStep::Present),
        ImageEvent::LayerProgress { digest, bytes, total } => {
            layer(&digest, bytes, total, LayerStep::Downloading)
        }
        ImageEvent::LayerPushing { digest, bytes, total } => layer(&digest, bytes, total, LayerStep::Pushing),
        ImageEvent::LayerWaiting { digest, total } => layer(&digest, 0, total, LayerStep::Waiting),
        ImageEvent::LayerUnpacking { digest } => layer(&digest, 0, 0, LayerStep::Unpacking),
        ImageEvent::LayerDone { digest } => layer(&digest, 0, 0, LayerStep::Done),
        ImageEvent::Waiting { reason } => Wire::Status(reason),
        ImageEvent::Retrying { attempt, reason, .. } => {
            Wire::Status(format!("try {attempt} failed: {reason}"))
        }
        ImageEvent::Committing => Wire::Status("writing to disk".to_owned()),
        // `stream` sends the final message itself, from the operation's result.
        ImageEvent::Done { .. } => return,
    };
    send(responses, Ok(wire)).await;
}
