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
    first: Timestamp,
    last: Timestamp,
    problems: Vec<Problem>,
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
            let first = self.seen.get(&title).map_or(now, |it| it.first);
            self.seen.insert(
                title,
                Sighting {
                    first,
                    last: now,
                    problems,
                },
            );
        }
        self.seen.retain(|_, it| now.since(it.last) < RECOVER_AFTER);
        self.now = now;
    }

    /// Returns the message that is due for the receiver `name`, which knows the titles `notified`.
    pub fn due(&self, name: &str, notified: &BTreeSet<String>) -> Option<Notification> {
        let is_over = |title: &&String| {
            !self.seen.contains_key(*title) && self.now.since(self.started) >= RECOVER_AFTER
        };
        let mut message = Notification {
            groups: BTreeMap::new(),
            open: self.seen.len(),
            resolved: notified.iter().filter(is_over).cloned().collect(),
            notified: notified.iter().filter(|it| !is_over(it)).cloned().collect(),
        };
        let own = Subject::Alert(name.to_owned());
        let unknown = |age: Duration| {
            let current = self
                .seen
                .iter()
                .filter(move |(_, it)| it.last == self.now && self.now.since(it.first) >= age);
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
                        cause: redact(&problem.cause),
                        ..problem.clone()
                    });
                }
            }
        }
        (message.notified != *notified).then_some(message)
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
        assert_eq!(lead(&mut BTreeSet::new(), |second| down(second % 100 < 55)), []);
        assert_eq!(
            lead(&mut BTreeSet::new(), |second| down(second % 20 == 0)).len(),
            1
        );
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
