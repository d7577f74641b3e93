//! The bounded, ordered list of a node's recent events.
//!
//! A reader owns only a position, so a slow one costs no memory and skips the events that were dropped. A
//! hold hides an event, and all later ones, until the managers have stored the status that it announces: a
//! client that inspects a container on `start` must find it running.

use crate::clock;
use crate::tasks::task::Report;
use shoal_api::v1::NodeEvent;
use shoal_core::model::TaskId;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum size of the retained events: several thousand, where Docker keeps 256.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// Maximum size of one page, beyond its first event.
const PAGE_BYTES: usize = 256 << 10;
/// Estimated memory of an event and of an attribute, beyond their characters.
const EVENT_OVERHEAD: usize = 768;
const ATTRIBUTE_OVERHEAD: usize = 96;
/// How long a hold lasts if no manager stores the report. Much longer than a commit takes.
pub(super) const HOLD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Journal {
    /// The wall time of the journal's creation, which also identifies it.
    pub(super) created_at: i64,
    /// The number of the oldest retained event.
    first: u64,
    events: VecDeque<NodeEvent>,
    bytes: usize,
    /// Ordered by event number, and thereby by deadline.
    holds: VecDeque<Hold>,
}

/// The status of a task that the managers must have before an event is published.
#[derive(Clone, Debug)]
pub(super) struct AwaitedStatus {
    pub(super) task: TaskId,
    pub(super) attempt: u32,
    /// Whether the task must have ended. Otherwise its process must have started.
    pub(super) has_ended: bool,
}

#[derive(Debug)]
struct Hold {
    number: u64,
    status: AwaitedStatus,
    deadline: Instant,
}

/// The result of one read.
#[derive(Debug)]
pub(super) struct Page {
    /// The events with their numbers.
    pub(super) events: Vec<(u64, NodeEvent)>,
    pub(super) next: u64,
    /// When the earliest hold expires, if there is one.
    pub(super) held_until: Option<Instant>,
}

impl Default for Journal {
    fn default() -> Self {
        Self {
            created_at: clock::wall().0,
            first: 0,
            events: VecDeque::new(),
            bytes: 0,
            holds: VecDeque::new(),
        }
    }
}

impl Journal {
    /// Returns the number that the next event will get.
    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    pub(super) fn push(&mut self, event: NodeEvent) {
        self.bytes += size(&event);
        self.events.push_back(event);
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= size(&oldest);
            self.first += 1;
        }
    }

    /// Holds back the next event and all later ones until `status` is stored.
    pub(super) fn hold(&mut self, status: AwaitedStatus, now: Instant) {
        while self.holds.front().is_some_and(|hold| hold.deadline <= now) {
            self.holds.pop_front();
        }
        self.holds.push_back(Hold {
            number: self.end(),
            status,
            deadline: now + HOLD_TIMEOUT,
        });
    }

    /// Ends the holds that these stored reports satisfy. Returns whether there were any.
    pub(super) fn release(&mut self, reports: &[(TaskId, Report)]) -> bool {
        let before = self.holds.len();
        self.holds.retain(|hold| {
            !reports
                .iter()
                .any(|(task, report)| hold.status.is_met_by(task, report))
        });
        self.holds.len() < before
    }

    pub(super) fn release_all(&mut self) {
        self.holds.clear();
    }

    /// Returns the published events from number `from` on, up to `PAGE_BYTES`.
    pub(super) fn read(&self, from: u64, now: Instant) -> Page {
        let hold = self.holds.iter().find(|hold| hold.deadline > now);
        let end = hold.map_or(self.end(), |hold| hold.number);
        let from = from.clamp(self.first, self.end());
        let skipped = usize::try_from(from - self.first).unwrap_or_default();
        let mut events = Vec::new();
        let mut bytes = 0;
        for (number, event) in (from..end).zip(self.events.range(skipped..)) {
            events.push((number, event.clone()));
            bytes += size(event);
            if bytes > PAGE_BYTES {
                break;
            }
        }
        Page {
            next: from + events.len() as u64,
            events,
            held_until: hold.map(|hold| hold.deadline),
        }
    }
}

impl AwaitedStatus {
    fn is_met_by(&self, task: &TaskId, report: &Report) -> bool {
        let has_state = report.state.is_terminal() || (!self.has_ended && report.pid.is_some());
        *task == self.task && (report.attempt, has_state) >= (self.attempt, true)
    }
}

fn size(event: &NodeEvent) -> usize {
    let attributes = event.attributes.iter();
    let attributes = attributes.map(|(key, value)| ATTRIBUTE_OVERHEAD + key.len() + value.len());
    EVENT_OVERHEAD + event.action.len() + event.id.len() + attributes.sum::<usize>()
}
