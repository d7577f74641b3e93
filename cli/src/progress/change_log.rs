//! Selects the progress lines to print when the output is not a terminal: replica counts, and the reasons for
//! long waits.

use super::status::{Phase, Status};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a task must wait before its reason is printed, and the minimum interval between two replica
/// counts of a service. The steps of a normal start take less time.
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
    /// When each current wait was first seen. The key is the reason without digits, so that a changing
    /// counter does not make it a new wait.
    waiting_since: BTreeMap<String, Duration>,
    /// The wait reasons printed so far. Each is printed once, although a rolling update repeats them in every
    /// slot.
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
        // Skip a converged service: the final summary reports it.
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
