//! Displays the progress of an image load, import, pull or push, and returns the resulting images.
//!
//! On a terminal each layer has a line that is redrawn; otherwise each layer is printed once, when it is
//! complete.

use crate::{output::note_line, progress::Screen, response::rpc_error, terminal, units::human_size};
use anyhow::Result;
use shoal_api::v1::{
    ImageDone, ImageProgress, LayerProgress, LayerStep, StackAction, image_progress::Progress,
};
use std::{
    io::Write,
    time::{Duration, Instant},
};
use tokio_stream::StreamExt;

/// Minimum interval between redraws.
const FRAME_INTERVAL: Duration = Duration::from_millis(50);

/// Like `show`, for a call that adds the images to the node.
pub(super) async fn receive(stream: tonic::Streaming<ImageProgress>, quiet: bool) -> Result<Vec<ImageDone>> {
    let images = show(stream, quiet).await?;
    for image in &images {
        let name = if image.reference.is_empty() {
            &image.id
        } else {
            &image.reference
        };
        crate::journal::record("image", name, StackAction::Create, &image.id);
    }
    Ok(images)
}

/// Displays progress until the stream ends, and returns the images.
pub(super) async fn show(mut stream: tonic::Streaming<ImageProgress>, quiet: bool) -> Result<Vec<ImageDone>> {
    let mut done = Vec::new();
    let mut display = Display::new(quiet);
    let ended = loop {
        match stream.next().await {
            None => break Ok(()),
            Some(Err(status)) => break Err(rpc_error(status)),
            Some(Ok(message)) => match message.progress {
                Some(Progress::Layer(layer)) => display.layer(layer),
                Some(Progress::Status(status)) => display.status(&status),
                Some(Progress::Done(image)) => done.push(image),
                None => {}
            },
        }
    };
    display.finish();
    ended.map(|()| done)
}

struct Display {
    quiet: bool,
    live: bool,
    layers: Layers,
    screen: Screen,
    drawn: Option<Instant>,
}

impl Display {
    fn new(quiet: bool) -> Self {
        Self {
            quiet,
            live: !quiet && terminal::stderr_is_terminal(),
            layers: Layers::default(),
            screen: Screen::default(),
            drawn: None,
        }
    }

    fn layer(&mut self, progress: LayerProgress) {
        let completed = self.layers.record(progress);
        if self.live {
            if completed.is_some() || self.drawn.is_none_or(|drawn| drawn.elapsed() >= FRAME_INTERVAL) {
                self.draw(&self.layers.lines());
            }
        } else if let (Some(line), false) = (completed, self.quiet) {
            note_line(&line);
        }
    }

    /// Prints a status line above the layers.
    fn status(&mut self, status: &str) {
        if self.quiet {
            return;
        }
        if self.live {
            self.draw(&[]);
        }
        note_line(status);
    }

    /// Draws the final state.
    fn finish(&mut self) {
        if self.live && self.drawn.is_some() {
            self.draw(&self.layers.lines());
        }
    }

    fn draw(&mut self, lines: &[String]) {
        let text = self.screen.redraw(lines, terminal::size());
        let mut out = std::io::stderr().lock();
        // Ignore errors: a closed terminal should not abort the pull.
        drop(out.write_all(text.as_bytes()).and_then(|()| out.flush()));
        self.drawn = Some(Instant::now());
    }
}

/// The latest progress of each layer, in order of first appearance.
#[derive(Debug, Default)]
struct Layers(Vec<LayerProgress>);

impl Layers {
    /// Records a progress update. Returns the layer's line if the layer has just completed.
    fn record(&mut self, mut update: LayerProgress) -> Option<String> {
        let existing = self.0.iter_mut().find(|layer| layer.digest == update.digest);
        let before = existing.as_ref().map(|layer| layer.step());
        if let Some(layer) = existing {
            // Keep the size from earlier updates: only download updates carry it.
            update.total_bytes = update.total_bytes.max(layer.total_bytes);
            *layer = update.clone();
        } else {
            self.0.push(update.clone());
        }
        let is_complete = |step| matches!(step, LayerStep::Done | LayerStep::Present);
        (is_complete(update.step()) && !before.is_some_and(is_complete)).then(|| line(&update))
    }

    fn lines(&self) -> Vec<String> {
        self.0.iter().map(line).collect()
    }
}

fn line(layer: &LayerProgress) -> String {
    /// Number of digest characters shown, as in Docker.
    const SHORT_DIGEST_LEN: usize = 12;
    let digest = layer.digest.split(':').next_back().unwrap_or_default();
    let short: String = digest.chars().take(SHORT_DIGEST_LEN).collect();
    let step = match layer.step() {
        LayerStep::Waiting | LayerStep::Unspecified => "Waiting".to_owned(),
        LayerStep::Downloading => format!("Downloading  {}", progress_bar(layer)),
        LayerStep::Pushing => format!("Pushing  {}", progress_bar(layer)),
        LayerStep::Unpacking => "Unpacking".to_owned(),
        LayerStep::Done => "Done".to_owned(),
        LayerStep::Present => "Already exists".to_owned(),
    };
    format!("{short}: {step}")
}

/// Formats `[=====>    ] 3MB/12MB`, or just the transferred size if the total is unknown.
fn progress_bar(layer: &LayerProgress) -> String {
    const WIDTH: u64 = 30;
    let done = human_size(layer.done_bytes);
    let share = |part: u64| (u128::from(part) * u128::from(WIDTH)).checked_div(u128::from(layer.total_bytes));
    let Some(filled) = share(layer.done_bytes) else {
        return done;
    };
    let filled = usize::try_from(filled.min(u128::from(WIDTH))).unwrap_or_default();
    let rest = usize::try_from(WIDTH).unwrap_or_default() - filled;
    let bar = format!("{}>{}", "=".repeat(filled), " ".repeat(rest));
    format!("[{bar}] {done}/{}", human_size(layer.total_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(digest: &str, step: LayerStep, done_bytes: u64, total_bytes: u64) -> LayerProgress {
        LayerProgress {
            digest: format!("sha256:{digest}"),
            done_bytes,
            total_bytes,
            step: step.into(),
        }
    }

    #[test]
    fn layers_keep_order_and_complete_once() {
        let mut layers = Layers::default();
        for (update, completed) in [
            (
                progress("aaaaaaaaaaaaaaaa", LayerStep::Waiting, 0, 4_000_000),
                None,
            ),
            (
                progress("bb", LayerStep::Present, 0, 0),
                Some("bb: Already exists"),
            ),
            (
                progress("aaaaaaaaaaaaaaaa", LayerStep::Downloading, 2_000_000, 4_000_000),
                None,
            ),
            (progress("cc", LayerStep::Downloading, 1000, 0), None),
        ] {
            assert_eq!(layers.record(update).as_deref(), completed);
        }
        let half = format!("[{}>{}]", "=".repeat(15), " ".repeat(15));
        assert_eq!(
            layers.lines(),
            [
                format!("aaaaaaaaaaaa: Downloading  {half} 2MB/4MB"),
                "bb: Already exists".to_owned(),
                "cc: Downloading  1kB".to_owned(),
            ]
        );
        for (step, line) in [
            (LayerStep::Unpacking, "cc: Unpacking"),
            (LayerStep::Done, "cc: Done"),
        ] {
            let completed = layers.record(progress("cc", step, 0, 0));
            assert_eq!(
                completed.as_deref(),
                (step == LayerStep::Done).then_some("cc: Done")
            );
            assert_eq!(layers.lines()[2], line);
        }
        assert_eq!(layers.record(progress("cc", LayerStep::Done, 0, 0)), None);
    }

    #[test]
    fn bar_has_fixed_width() {
        for (done, total) in [(0, 10), (10, 10), (99, 10), (u64::MAX, u64::MAX)] {
            let text = progress_bar(&progress("a", LayerStep::Downloading, done, total));
            assert_eq!(text.find(']'), Some(32), "{text}");
        }
    }
}
