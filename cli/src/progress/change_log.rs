//! Selects the progress lines for a pipe or a log file: replica counts, and waits that last.

use super::status::{Phase, Status};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a wait must last to be printed, and the minimum interval between a service's replica counts.
/// The steps of a normal start take less.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// What has been printed so far, by service name.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    services: BTreeMap<String, ServiceLog>,
}

#[derive(Debug, Default)]
struct ServiceLog {
    /// The last headline printed, and when.
    headline: (String, Duration),
    /// When each current wait was first seen, by its reason without digits.
    waiting_since: BTreeMap<String, Duration>,
    /// The waits that were printed. A rolling update repeats the same ones in every slot.
    printed_waits: BTreeSet<String>,
}

impl ChangeLog {
    /// Returns the lines that are due for a service.
    pub(super) fn new_lines(&mut self, status: &Status, now: Duration) -> Vec<String> {
        let log = self.services.entry(status.name.clone()).or_default();
        let mut lines = Vec::from_iter(log.new_headline(status, now));
        lines.extend(log.new_waits(status, now));
        lines
    }
}

/// Returns the text without digits, so that a changing counter does not make it a new message.
pub(crate) fn without_digits(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_digit()).collect()
}

impl ServiceLog {
    fn new_headline(&mut self, status: &Status, now: Duration) -> Option<String> {
        let (last, printed_at) = &self.headline;
        let headline = status.headline();
        let has_not_started = status.done == 0 && last.is_empty();
        // The summary at the end reports converged services.
        let is_news = headline != *last && !has_not_started && status.phase != Phase::Converged;
        if !is_news || now < *printed_at + QUIET_PERIOD {
            return None;
        }
        self.headline = (headline.clone(), now);
        Some(headline)
    }

    fn new_waits(&mut self, status: &Status, now: Duration) -> Vec<String> {
        let earlier = std::mem::take(&mut self.waiting_since);
        let mut lines = Vec::new();
        for wait in &status.waits {
            let key = without_digits(&wait.reason);
            let since = earlier.get(&key).copied().unwrap_or(now);
            if now >= since + QUIET_PERIOD && self.printed_waits.insert(key.clone()) {
                lines.push(wait.line());
            }
            self.waiting_since.insert(key, since);
        }
        lines
    }
}
