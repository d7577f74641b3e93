//! Decides when a problem or its recovery is sent to a receiver.
//!
//! The store records what each receiver knows, so a new leader repeats nothing. Only the times for which problems have lasted
//! are in the leader's memory.

use crate::{
    model::Timestamp,
    report::problems::{Problem, Subject, redact},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a problem must last. A reboot or an upgrade of a node is usually over sooner.
const ALERT_AFTER: Duration = Duration::from_secs(60);

/// A problem of this age joins an alert that is due, because it probably has the same cause.
const JOIN_AFTER: Duration = Duration::from_secs(20);

/// How long a problem must be absent to be over. It bridges the moments in which a crashing task runs.
const RECOVER_AFTER: Duration = Duration::from_secs(30);

/// A problem that appears this often, each time within `MEMORY` of the last, is one lasting problem.
const RECURRENCES: u32 = 3;
const MEMORY: Duration = Duration::from_secs(10 * 60);

/// The problems that take the place of their object's lesser ones, as when a node with a full disk goes down.
const HIDING_KINDS: [&str; 5] = [
    "node-down",
    "disk-failed",
    "disk-frozen",
    "replicas-missing",
    "crash-loop",
];

/// Maximum number of problems that a receiver knows at a time. Their titles are replicated.
const MAX_NOTIFIED: usize = 200;

/// The problems that the leader has recently seen, by title.
#[derive(Debug)]
pub struct ProblemTracker {
    started: Timestamp,
    now: Timestamp,
    seen: BTreeMap<String, Sighting>,
}

#[derive(Debug)]
struct Sighting {
    /// The start of its latest appearance.
    first: Timestamp,
    last: Timestamp,
    appearances: u32,
    /// The longest absence between two appearances.
    longest_gap: Duration,
    problems: Vec<Problem>,
}

impl Sighting {
    fn is_recurring(&self) -> bool {
        self.appearances >= RECURRENCES
    }

    /// Returns the cause of one of its problems as a receiver gets it.
    fn describe(&self, problem: &Problem) -> String {
        let cause = redact(&problem.cause);
        if self.is_recurring() {
            format!("it keeps returning ({} times): {cause}", self.appearances)
        } else {
            cause
        }
    }

    /// Returns whether it has been absent for long enough. A recurring problem must miss its next appearance.
    fn is_absent(&self, now: Timestamp) -> bool {
        let limit = if self.is_recurring() {
            (self.longest_gap * 2).min(MEMORY)
        } else {
            RECOVER_AFTER
        };
        now.since(self.last) >= limit
    }
}

/// One message to a receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notification {
    /// The new problems, by the object in which they originate.
    pub groups: BTreeMap<Subject, Vec<Problem>>,
    /// The titles of the problems that are over.
    pub resolved: Vec<String>,
    /// The titles that the receiver knows afterwards.
    pub notified: BTreeSet<String>,
    /// The number of problems that are not over, including those that are too recent to send.
    pub open: usize,
}

impl ProblemTracker {
    pub fn new(now: Timestamp) -> Self {
        Self {
            started: now,
            now,
            seen: BTreeMap::new(),
        }
    }

    /// Records the current list of problems.
    pub fn observe(&mut self, problems: Vec<Problem>, now: Timestamp) {
        let mut by_title: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for problem in problems {
            by_title.entry(problem.title()).or_default().push(problem);
        }
        for (title, problems) in by_title {
            let sighting = self.seen.entry(title).or_insert(Sighting {
                first: now,
                last: now,
                appearances: 1,
                longest_gap: Duration::ZERO,
                problems: Vec::new(),
            });
            let gap = now.since(sighting.last);
            if gap >= RECOVER_AFTER {
                sighting.first = now;
                sighting.appearances = sighting.appearances.saturating_add(1);
                sighting.longest_gap = sighting.longest_gap.max(gap);
            }
            (sighting.last, sighting.problems) = (now, problems);
        }
        self.seen.retain(|_, it| now.since(it.last) < MEMORY);
        self.now = now;
    }

    /// Returns the message that is due for the receiver `name`, which knows the titles `notified`.
    pub fn due(&self, name: &str, notified: &BTreeSet<String>) -> Option<Notification> {
        let is_over = |title: &&String| self.is_over(title);
        let mut message = Notification {
            groups: BTreeMap::new(),
            open: self.seen.keys().filter(|title| !self.is_over(title)).count(),
            resolved: notified.iter().filter(is_over).cloned().collect(),
            notified: notified.iter().filter(|it| !is_over(it)).cloned().collect(),
        };
        let own = Subject::Alert(name.to_owned());
        let unknown = |age: Duration| {
            let current = self.seen.iter().filter(move |(_, it)| {
                it.last == self.now && (it.is_recurring() || self.now.since(it.first) >= age)
            });
            current.filter(|(title, it)| {
                !notified.contains(*title) && it.problems.iter().all(|it| it.subject != own)
            })
        };
        if unknown(ALERT_AFTER).next().is_some() {
            for (title, sighting) in
                unknown(JOIN_AFTER).take(MAX_NOTIFIED.saturating_sub(message.notified.len()))
            {
                message.notified.insert(title.clone());
                for problem in &sighting.problems {
                    let origin = problem.origin.as_ref().unwrap_or(&problem.subject);
                    message.groups.entry(origin.clone()).or_default().push(Problem {
                        cause: sighting.describe(problem),
                        ..problem.clone()
                    });
                }
            }
        }
        (message.notified != *notified).then_some(message)
    }

    /// Returns whether a problem is solved. That is unknown while a worse one of its object hides it.
    fn is_over(&self, title: &str) -> bool {
        let is_absent = |title: &str| {
            self.seen
                .get(title)
                .is_none_or(|sighting| sighting.is_absent(self.now))
        };
        let (subject, _) = title.rsplit_once(": ").unwrap_or_default();
        is_absent(title)
            && HIDING_KINDS
                .iter()
                .all(|kind| is_absent(&format!("{subject}: {kind}")))
            && self.now.since(self.started) >= RECOVER_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a new leader for five minutes, and returns its messages with their times in seconds.
    fn lead(
        notified: &mut BTreeSet<String>,
        problems: impl Fn(u64) -> Vec<Problem>,
    ) -> Vec<(u64, Notification)> {
        let mut tracker = ProblemTracker::new(Timestamp::ZERO);
        let messages = (0..300).step_by(5).filter_map(|second| {
            tracker.observe(
                problems(second),
                Timestamp::ZERO.after(Duration::from_secs(second)),
            );
            let message = tracker.due("ops", notified)?;
            notified.clone_from(&message.notified);
            Some((second, message))
        });
        messages.collect()
    }

    fn down(is_down: bool) -> Vec<Problem> {
        Vec::from_iter(is_down.then(|| Subject::Node("n2".to_owned()).has("node-down", "", "")))
    }

    #[test]
    fn a_short_problem_is_not_sent_and_a_flickering_one_once() {
        assert_eq!(lead(&mut BTreeSet::new(), |second| down(second % 150 < 55)), []);
        assert_eq!(
            lead(&mut BTreeSet::new(), |second| down(second % 20 == 0)).len(),
            1
        );
    }

    #[test]
    fn a_problem_that_keeps_returning_is_sent_once_and_ends_when_it_stays_away() {
        let messages = lead(&mut BTreeSet::new(), |second| {
            down(second % 45 < 10 && second < 150)
        });
        let [(90, alert), (220, recovery)] = &messages[..] else {
            panic!("{messages:?}")
        };
        assert!(
            alert
                .groups
                .values()
                .flatten()
                .all(|problem| problem.cause.contains("3 times"))
        );
        assert_eq!((recovery.resolved.len(), recovery.open), (1, 0));
    }

    #[test]
    fn a_problem_that_gives_way_to_a_worse_one_ends_with_that() {
        let full = Subject::Node("n2".to_owned()).has("disk-full", "", "");
        let messages = lead(&mut BTreeSet::new(), |second| match second {
            ..100 => vec![full.clone()],
            _ => down(second < 200),
        });
        let resolved = Vec::from_iter(
            messages
                .iter()
                .map(|(second, message)| (*second, message.resolved.len())),
        );
        assert_eq!(resolved, [(60, 0), (160, 0), (225, 2)]);
    }

    #[test]
    fn a_recovery_counts_unsent_problems_and_no_alert_has_a_health_checks_output() {
        let problem = Subject::Service("db".to_owned()).has("crash-loop", "unhealthy: password", "");
        let notified = &mut BTreeSet::from(["node n2: node-down".to_owned()]);
        let [(30, recovery), (60, alert)] = &lead(notified, |_| vec![problem.clone()])[..] else {
            panic!("expected two messages")
        };
        assert_eq!(recovery.open, 1);
        assert_eq!(alert.groups[&problem.subject][0].cause, "unhealthy:[hidden]");
    }

    #[test]
    fn a_cause_and_its_effects_are_one_message_that_no_leader_repeats() {
        let effect = Problem {
            origin: Some(Subject::Node("n2".to_owned())),
            ..Subject::Service("db".to_owned()).has("replicas-missing", "", "")
        };
        let problems = |second| [down(true), Vec::from_iter((second > 10).then(|| effect.clone()))].concat();
        let notified = &mut BTreeSet::new();
        let [(60, alert)] = &lead(notified, problems)[..] else {
            panic!("expected one alert")
        };
        assert_eq!(Vec::from_iter(alert.groups.values()), [&problems(60)]);
        assert_eq!(lead(notified, problems), []);
        let [(30, recovery)] = &lead(notified, |_| Vec::new())[..] else {
            panic!("expected one recovery")
        };
        assert_eq!(
            recovery.resolved,
            ["node n2: node-down", "service db: replicas-missing"]
        );
    }
}
