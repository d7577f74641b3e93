//! A bounded history of the events shown by `shoal events`. It is identical on every manager that applied the
//! same entries.
//!
//! `EventLog` owns it and guards it with its lock. These events are smaller than the raw store events, so
//! more of them are retained.

use shoal_core::{
    model::WallTime,
    report::events::{ClusterEvent, RemovedOwners, from_changes},
    store::{Event, StoreView},
};
use std::{collections::VecDeque, sync::Arc};

/// This limit and the next are documented in `docs/monitoring-reference.md`.
const MAX_EVENTS: usize = 20_000;
const MAX_EVENT_BYTES: usize = 8 << 20;

/// Number of nodes from which a history may use its maximum size.
const FULL_SIZE_NODES: usize = 16;

/// Returns the size limit of a history in this cluster. A small cluster has fewer events and usually less
/// memory, so it gets as little as a quarter of `max_bytes`.
pub(super) fn size_limit(view: &StoreView, max_bytes: usize) -> usize {
    let nodes = view.node_count().clamp(FULL_SIZE_NODES / 4, FULL_SIZE_NODES);
    max_bytes / FULL_SIZE_NODES * nodes
}

#[derive(Debug)]
pub(super) struct EventHistory {
    retained: VecDeque<Arc<ClusterEvent>>,
    /// The total size of `retained`.
    bytes: usize,
    /// All events after this index are in `retained`.
    floor: u64,
    /// All events from this time onward are in `retained`.
    known_since: WallTime,
    /// Whether nothing has been recorded since this history was created.
    fresh: bool,
    removed: RemovedOwners,
}

/// A gap in the history: the requested events are no longer retained. Events are complete from `index` and
/// `known_since` onward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventGap {
    pub index: u64,
    pub known_since: WallTime,
}

/// A page of events after an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    pub events: Vec<Arc<ClusterEvent>>,
    /// The index up to which the page is complete. If `is_last` is set, this covers everything applied.
    pub upto: u64,
    pub is_last: bool,
}

impl EventHistory {
    /// Creates a history that starts after `view`.
    pub(super) fn new(view: &StoreView, now: WallTime) -> Self {
        Self {
            retained: VecDeque::new(),
            bytes: 0,
            floor: view.index(),
            known_since: if view.index() == 0 {
                WallTime(i64::MIN)
            } else {
                now
            },
            fresh: true,
            removed: RemovedOwners::default(),
        }
    }

    pub(super) fn record(&mut self, changes: &[Event], before: &StoreView, after: &StoreView) {
        if let Some(first) = changes.first()
            && self.fresh
        {
            // After a restart, the replayed log has events from before this history was created, so move
            // `known_since` back.
            self.known_since = self.known_since.min(first.wall);
            self.fresh = false;
        }
        for event in from_changes(changes, before, after, &mut self.removed) {
            self.bytes += event.approximate_size();
            self.retained.push_back(Arc::new(event));
        }
        let max_bytes = size_limit(after, MAX_EVENT_BYTES);
        while self.retained.len() > MAX_EVENTS || self.bytes > max_bytes {
            let Some(oldest) = self.retained.pop_front() else {
                break;
            };
            self.bytes -= oldest.approximate_size();
            self.floor = oldest.index;
            self.known_since = WallTime(oldest.wall.0.saturating_add(1));
        }
    }

    /// Returns the log index after which the events since `time` start, and a gap if some are no longer
    /// retained. `applied` is the index of the last applied entry.
    pub(super) fn since(&self, time: WallTime, applied: u64) -> (u64, Option<EventGap>) {
        let first = self
            .retained
            .iter()
            .find(|event| event.wall >= time && event.index > self.floor);
        let after = first.map_or(applied, |event| event.index - 1);
        let lost = EventGap {
            index: self.floor,
            known_since: self.known_since,
        };
        (after, (time < self.known_since).then_some(lost))
    }

    /// Returns at least `limit` events after `index`, or all if there are fewer. It never splits the events
    /// of one entry.
    pub(super) fn after(&self, index: u64, limit: usize, applied: u64) -> Result<EventPage, EventGap> {
        if index < self.floor {
            return Err(EventGap {
                index: self.floor,
                known_since: self.known_since,
            });
        }
        let begin = self.retained.partition_point(|event| event.index <= index);
        let end = match self.retained.get(begin + limit) {
            Some(next) => self.retained.partition_point(|event| event.index <= next.index),
            None => self.retained.len(),
        };
        let events: Vec<_> = self.retained.range(begin..end).cloned().collect();
        let is_last = end == self.retained.len();
        let upto = match events.last() {
            Some(last) if !is_last => last.index,
            // Never go below the reader's index, which may come from a manager that is ahead of this one.
            _ => applied.max(index),
        };
        Ok(EventPage {
            events,
            upto,
            is_last,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::{
        model::{IdGen, Meta, Network, NetworkId, NetworkSpec, NetworkStatus},
        store::{ApplyOutcome, Change, Entry, Store},
    };

    /// Creates `per_entry` networks in each entry, using the entry's index as its time.
    fn record(
        history: &mut EventHistory,
        store: &mut Store,
        indexes: std::ops::RangeInclusive<u64>,
        per_entry: usize,
    ) {
        let mut ids = IdGen::from_number(*indexes.start());
        for index in indexes {
            let before = store.snapshot();
            let network = |name: String| Network {
                id: NetworkId::mint(&mut ids),
                meta: Meta::default(),
                spec: NetworkSpec {
                    name,
                    ..NetworkSpec::default()
                },
                stack: None,
                status: NetworkStatus::default(),
            };
            let changes = (0..per_entry)
                .map(|number| format!("n{index}-{number}"))
                .map(network);
            let entry = Entry {
                min_version: 1,
                term: 1,
                planned_after: before.last_effective_index(),
                wall: WallTime(i64::try_from(index).unwrap()),
                changes: changes.map(Change::from).collect(),
                ..Entry::default()
            };
            let ApplyOutcome::Applied(changes) = store.apply(index, 1, entry) else {
                panic!("dropped");
            };
            history.record(&changes, &before, store.view());
        }
    }

    #[test]
    fn pages_contain_whole_entries_without_gaps() {
        let mut store = Store::new();
        let mut history = EventHistory::new(store.view(), WallTime(0));
        record(&mut history, &mut store, 1..=10, 3);
        let mut index = 0;
        let mut seen = 0;
        loop {
            let page = history.after(index, 4, 12).unwrap();
            assert_eq!(page.events.len() % 3, 0);
            seen += page.events.len();
            index = page.upto;
            if page.is_last {
                break;
            }
        }
        assert_eq!((seen, index), (30, 12));
        // A lagging manager returns no events and does not move the reader backwards.
        let behind = history.after(20, 4, 12).unwrap();
        assert_eq!((behind.events.len(), behind.upto), (0, 20));
        assert_eq!(history.since(WallTime(4), 12), (3, None));
        assert_eq!(history.since(WallTime(11), 12), (12, None));
    }

    #[test]
    fn reports_gap_for_evicted_events() {
        let mut store = Store::new();
        let mut history = EventHistory::new(store.view(), WallTime(0));
        record(&mut history, &mut store, 1..=30, 1000);
        assert!(history.retained.len() <= MAX_EVENTS && history.bytes <= MAX_EVENT_BYTES / 4);
        let lost = history.after(1, 10, 30).unwrap_err();
        assert!(lost.index > 1, "{lost:?}");
        assert_eq!(history.since(WallTime(1), 30), (lost.index, Some(lost)));
        assert!(history.after(lost.index, 10, 30).is_ok());
        // A history that starts from a snapshot reports a gap for earlier times, until the replayed log
        // supplies those events.
        let mut later = EventHistory::new(store.view(), WallTime(100));
        assert!(later.since(WallTime(31), 30).1.is_some());
        record(&mut later, &mut store, 31..=31, 1);
        assert_eq!(later.since(WallTime(31), 31), (30, None));
    }
}
