//! Summarizes the progress of an image pull as a task status message.
//!
//! The task runner drives it alongside the pull. Each message becomes a Raft entry, so messages are
//! rate-limited and sent only when they change.

use crate::clock;
use crate::tasks::task::Input;
use futures::{Stream, StreamExt};
use shoal_images::image::{Digest, ImageEvent};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Minimum interval between messages, and the delay before the first. Shorter pulls produce none.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const MEGABYTE: u64 = 1_000_000;
const KILOBYTE: u64 = 1_000;

/// Reports progress until the future is dropped along with the pull.
pub(crate) async fn report(
    events: impl Stream<Item = ImageEvent>,
    image: &str,
    updates: &mpsc::Sender<Input>,
) -> Infallible {
    let mut pull = PullProgress::new(image, Instant::now());
    tokio::pin!(events);
    loop {
        tokio::select! {
            Some(event) = events.next() => pull.apply(event),
            () = clock::sleep_until(pull.next_deadline()) => {
                if let Some(message) = pull.due(Instant::now()) {
                    // If the channel is full, drop the message: the queued one is nearly the same.
                    drop(updates.try_send(Input::Pulling(message)));
                }
            }
        }
    }
}

/// The state of one pull, built from its events.
#[derive(Debug)]
struct PullProgress {
    image: String,
    /// Downloaded and total bytes of each layer to fetch.
    layers: BTreeMap<Digest, (u64, u64)>,
    /// The layer and error message of the last failed download. Cleared when that layer makes progress.
    failed: Option<(Option<Digest>, String)>,
    committing: bool,
    /// The reason why the download has not started.
    wait_reason: Option<String>,
    reported: Option<String>,
    not_before: Instant,
}

impl PullProgress {
    fn new(image: &str, now: Instant) -> Self {
        Self {
            image: image.to_owned(),
            layers: BTreeMap::new(),
            failed: None,
            committing: false,
            wait_reason: None,
            reported: None,
            not_before: now + REPORT_INTERVAL,
        }
    }

    fn apply(&mut self, event: ImageEvent) {
        match event {
            ImageEvent::LayerWaiting { digest, total } => {
                self.layers.entry(digest).or_default().1 = total;
            }
            ImageEvent::LayerProgress { digest, bytes, total } => {
                self.clear_failure(&digest);
                self.layers.insert(digest, (bytes, total));
            }
            ImageEvent::LayerUnpacking { digest } | ImageEvent::LayerDone { digest } => {
                self.clear_failure(&digest);
                if let Some((done, total)) = self.layers.get_mut(&digest) {
                    *done = *total;
                }
            }
            ImageEvent::Retrying {
                digest,
                attempt,
                reason,
            } => {
                self.wait_reason = None;
                self.failed = Some((digest, format!("try {attempt} failed: {reason}")));
            }
            ImageEvent::Committing => self.committing = true,
            ImageEvent::Waiting { reason } => self.wait_reason = Some(reason),
            ImageEvent::Resolved { .. } => (self.failed, self.wait_reason) = (None, None),
            ImageEvent::Reading { .. }
            | ImageEvent::LayerExists { .. }
            | ImageEvent::LayerPushing { .. }
            | ImageEvent::Done { .. } => {}
        }
    }

    fn clear_failure(&mut self, layer: &Digest) {
        let is_other_layer =
            |(digest, _): &(Option<Digest>, String)| digest.as_ref().is_some_and(|of| of != layer);
        self.failed = self.failed.take().filter(is_other_layer);
    }

    /// Returns when `due` will next have a message.
    fn next_deadline(&self) -> Option<Instant> {
        let message = self.message();
        (message.is_some() && message != self.reported).then_some(self.not_before)
    }

    /// Returns the message to report now, if any.
    fn due(&mut self, now: Instant) -> Option<String> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.not_before = now + REPORT_INTERVAL;
        self.reported = self.message();
        self.reported.clone()
    }

    /// Returns the current status message, or `None` if no details are known yet.
    fn message(&self) -> Option<String> {
        let mut parts = Vec::new();
        let sum = |part: fn(&(u64, u64)) -> u64| self.layers.values().map(part).fold(0, u64::saturating_add);
        let done = sum(|layer| layer.0);
        let total = sum(|layer| layer.1);
        if self.committing {
            parts.push("writing it to disk".to_owned());
        } else if total >= MEGABYTE {
            parts.push(format!("{} of {} MB", done / MEGABYTE, total.div_ceil(MEGABYTE)));
        } else if total > 0 {
            parts.push(format!("{} of {} kB", done / KILOBYTE, total.div_ceil(KILOBYTE)));
        }
        parts.extend(self.wait_reason.clone());
        parts.extend(self.failed.as_ref().map(|(_, failed)| failed.clone()));
        (!parts.is_empty()).then(|| format!("pulling {}: {}", self.image, parts.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(number: u8) -> Digest {
        Digest::of(&[number])
    }

    fn waiting(number: u8, total: u64) -> ImageEvent {
        ImageEvent::LayerWaiting {
            digest: layer(number),
            total,
        }
    }

    fn bytes(number: u8, bytes: u64, total: u64) -> ImageEvent {
        ImageEvent::LayerProgress {
            digest: layer(number),
            bytes,
            total,
        }
    }

    #[test]
    fn formats_progress_messages() {
        let failed = |digest| ImageEvent::Retrying {
            digest,
            attempt: 2,
            reason: "connection reset".to_owned(),
        };
        let check = |events: Vec<ImageEvent>, expect: Option<&str>| {
            let mut pull = PullProgress::new("web:1", Instant::now());
            events.into_iter().for_each(|event| pull.apply(event));
            assert_eq!(pull.message().as_deref(), expect);
        };
        let both = || vec![waiting(1, 300 * MEGABYTE), waiting(2, 99_500_000)];
        let with = |more: Vec<ImageEvent>| [both(), more].concat();
        check(vec![], None);
        check(
            vec![failed(None)],
            Some("pulling web:1: try 2 failed: connection reset"),
        );
        check(both(), Some("pulling web:1: 0 of 400 MB"));
        let elsewhere = || ImageEvent::Waiting {
            reason: "node two fetches it from its registry".to_owned(),
        };
        check(
            vec![elsewhere()],
            Some("pulling web:1: node two fetches it from its registry"),
        );
        let resolved = ImageEvent::Resolved {
            reference: "web:1".parse().unwrap(),
            digest: layer(1),
        };
        check(
            [vec![elsewhere(), resolved], both()].concat(),
            Some("pulling web:1: 0 of 400 MB"),
        );
        check(
            with(vec![bytes(1, 120 * MEGABYTE, 300 * MEGABYTE)]),
            Some("pulling web:1: 120 of 400 MB"),
        );
        let done = ImageEvent::LayerDone { digest: layer(2) };
        check(with(vec![done]), Some("pulling web:1: 99 of 400 MB"));
        let second = || failed(Some(layer(2)));
        check(
            with(vec![second(), bytes(1, MEGABYTE, 300 * MEGABYTE)]),
            Some("pulling web:1: 1 of 400 MB; try 2 failed: connection reset"),
        );
        check(
            with(vec![second(), bytes(2, MEGABYTE, 99_500_000)]),
            Some("pulling web:1: 1 of 400 MB"),
        );
        check(
            vec![waiting(1, 999), bytes(1, 999, 999)],
            Some("pulling web:1: 0 of 1 kB"),
        );
        check(
            with(vec![ImageEvent::Committing]),
            Some("pulling web:1: writing it to disk"),
        );
    }

    #[test]
    fn reports_only_changes_at_limited_rate() {
        let start = Instant::now();
        let mut pull = PullProgress::new("web:1", start);
        assert_eq!(pull.next_deadline(), None);
        pull.apply(waiting(1, 9 * MEGABYTE));
        assert_eq!(pull.next_deadline(), Some(start + REPORT_INTERVAL));
        assert_eq!(pull.due(start), None);
        let first = start + REPORT_INTERVAL;
        assert_eq!(pull.due(first).as_deref(), Some("pulling web:1: 0 of 9 MB"));
        pull.apply(bytes(1, 1, 9 * MEGABYTE));
        assert_eq!(
            pull.next_deadline(),
            None,
            "one more byte does not change the message"
        );
        pull.apply(bytes(1, MEGABYTE, 9 * MEGABYTE));
        assert_eq!(pull.next_deadline(), Some(first + REPORT_INTERVAL));
        assert_eq!(pull.due(first + REPORT_INTERVAL / 2), None);
        assert!(pull.due(first + REPORT_INTERVAL).is_some());
    }
}
