//! Progress of pulls, pushes and loads, in Docker's format of one JSON object per line.
//!
//! The HTTP status is sent with the first line, so later errors are reported as JSON lines.

use crate::error::ApiError;
use futures::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use shoal_api::v1::{self, ImageProgress, LayerProgress, LayerStep, image_progress::Progress};
use tonic::{Status, Streaming};

/// Kind of image transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Pull,
    Push,
    Load,
}

/// Waits for the first message, so that an early error still gets its own HTTP status.
pub(crate) async fn await_first_message<T: Send + 'static>(
    mut messages: Streaming<T>,
) -> Result<impl Stream<Item = Result<T, Status>> + Send + 'static, ApiError> {
    let first = messages.message().await?;
    Ok(stream::iter(first.map(Ok)).chain(messages))
}

/// Converts progress messages to JSON lines. `done` returns the lines for a completed image.
pub(super) fn lines(
    messages: impl Stream<Item = Result<ImageProgress, Status>> + Send + 'static,
    transfer: Transfer,
    done: impl Fn(v1::ImageDone) -> Vec<Value> + Send + 'static,
) -> impl Stream<Item = Value> + Send + 'static {
    messages.flat_map(move |message| {
        let values = match message.map(|message| message.progress) {
            Ok(Some(Progress::Layer(progress))) => vec![layer(&progress, transfer)],
            Ok(Some(Progress::Done(image))) => done(image),
            // Shoal's own status messages have no equivalent in Docker's output.
            Ok(Some(Progress::Status(_)) | None) => Vec::new(),
            Err(status) => vec![failure(&status.into())],
        };
        stream::iter(values)
    })
}

pub(crate) fn failure(error: &ApiError) -> Value {
    json!({"errorDetail": {"message": error.message}, "error": error.message})
}

fn layer(progress: &LayerProgress, transfer: Transfer) -> Value {
    let status = match (progress.step(), transfer) {
        (LayerStep::Waiting | LayerStep::Unspecified, Transfer::Pull) => "Pulling fs layer",
        (LayerStep::Waiting | LayerStep::Unspecified, Transfer::Push) => "Preparing",
        (LayerStep::Waiting | LayerStep::Unspecified, Transfer::Load) => "Waiting",
        (LayerStep::Downloading, _) => "Downloading",
        (LayerStep::Unpacking, Transfer::Load) => "Loading layer",
        (LayerStep::Unpacking, _) => "Extracting",
        (LayerStep::Pushing, _) => "Pushing",
        (LayerStep::Done, Transfer::Pull) => "Pull complete",
        (LayerStep::Done, Transfer::Push) => "Pushed",
        (LayerStep::Done, Transfer::Load) => "Loaded",
        (LayerStep::Present, Transfer::Push) => "Layer already exists",
        (LayerStep::Present, _) => "Already exists",
    };
    let is_transferring = matches!(
        progress.step(),
        LayerStep::Downloading | LayerStep::Pushing | LayerStep::Unpacking
    );
    let done = progress.done_bytes;
    let total = progress.total_bytes;
    let detail = if !is_transferring || done == 0 {
        json!({})
    } else if total > 0 {
        json!({"current": done, "total": total})
    } else {
        json!({"current": done})
    };
    let mut value = json!({"status": status, "progressDetail": detail, "id": short(&progress.digest)});
    if is_transferring && total > 0 {
        value["progress"] = bar(done, total).into();
    }
    value
}

/// Shortens a digest to twelve characters, as Docker does.
fn short(digest: &str) -> &str {
    let hex = digest.split(':').next_back().unwrap_or(digest);
    hex.get(..12).unwrap_or(hex)
}

/// Draws `[=====>     ]  3MB/12MB`, for clients that do not draw their own bar.
fn bar(done: u64, total: u64) -> String {
    const WIDTH: usize = 50;
    let share = u128::from(done.min(total)) * 50 / u128::from(total.max(1));
    let filled = usize::try_from(share).unwrap_or(WIDTH);
    let arrow = if filled < WIDTH { ">" } else { "" };
    let line = format!("{}{arrow}", "=".repeat(filled));
    format!("[{line:<WIDTH$}]  {}/{}", size(done), size(total))
}

/// Formats a size in powers of 1000, with at most one decimal.
fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let mut unit = 0;
    let mut rest = bytes;
    let mut tenths = 0;
    while rest >= 1000 && unit + 1 < UNITS.len() {
        tenths = rest % 1000 / 100;
        rest /= 1000;
        unit += 1;
    }
    match tenths {
        0 => format!("{rest}{}", UNITS[unit]),
        _ => format!("{rest}.{tenths}{}", UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_progress_matches_docker() {
        let progress = |step: LayerStep, done_bytes, total_bytes| LayerProgress {
            digest: "sha256:0123456789abcdef".to_owned(),
            done_bytes,
            total_bytes,
            step: step.into(),
        };
        let half = layer(
            &progress(LayerStep::Downloading, 1_500_000, 3_000_000),
            Transfer::Pull,
        );
        assert_eq!(half["id"], "0123456789ab");
        assert_eq!(
            half["progressDetail"],
            json!({"current": 1_500_000, "total": 3_000_000})
        );
        let bar = format!("[{}>{}]  1.5MB/3MB", "=".repeat(25), " ".repeat(24));
        assert_eq!(half["progress"], bar);
        for (step, transfer, expect) in [
            (LayerStep::Done, Transfer::Pull, "Pull complete"),
            (LayerStep::Done, Transfer::Push, "Pushed"),
            (LayerStep::Present, Transfer::Push, "Layer already exists"),
        ] {
            let value = layer(&progress(step, 0, 0), transfer);
            assert_eq!(
                value,
                json!({"status": expect, "progressDetail": {}, "id": "0123456789ab"})
            );
        }
    }
}
