//! What happened lately, for `events`: bounded, and the same on every manager that was there.
//!
//! Kept under the lock of the published state. Beside the store's changes it is small, so that it reaches further back.

use shoal_core::{
    events::{ClusterEvent, RemovedOwners, of_changes},
    model::WallTime,
    store::{Event, StoreView},
};
use std::{collections::VecDeque, sync::Arc};

/// Some hours of a cluster with a deployment a minute. `docs/watching.md` names both bounds.
const EVENTS_KEPT: usize = 20_000;
const BYTES_KEPT: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct History {
    kept: VecDeque<Arc<ClusterEvent>>,
    /// Of all in `kept`.
    bytes: usize,
    /// Everything after this index is in `kept`,
    floor: u64,
    /// and everything from this time on.
    known_since: WallTime,
    /// Nothing was seen since `floor`.
    fresh: bool,
    removed: RemovedOwners,
}

/// Events that were asked for are not kept any more; from `index` and `known_since` on they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    pub index: u64,
    pub known_since: WallTime,
}

/// Some of the events after an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub events: Vec<Arc<ClusterEvent>>,
    /// The entry up to which these are all; with `is_last` that is everything applied.
    pub upto: u64,
    pub is_last: bool,
}

impl History {
    /// Begins with what follows this state.
    pub(super) fn new(view: &StoreView, now: WallTime) -> Self {
        Self {
            kept: VecDeque::new(),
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
        if let Some(first) = changes.first().filter(|_| self.fresh) {
            // A log that is read again after a restart tells of times before that.
            self.known_since = self.known_since.min(first.wall);
            self.fresh = false;
        }
        for event in of_changes(changes, before, after, &mut self.removed) {
            self.bytes += event.weight();
            self.kept.push_back(Arc::new(event));
        }
        while self.kept.len() > EVENTS_KEPT || self.bytes > BYTES_KEPT {
            let Some(oldest) = self.kept.pop_front() else {
                break;
            };
            self.bytes -= oldest.weight();
            self.floor = oldest.index;
            self.known_since = WallTime(oldest.wall.0.saturating_add(1));
        }
    }

    /// The index after which the events since this time follow, if all of them are known. `applied` is that of the state.
    pub(super) fn since(&self, time: WallTime, applied: u64) -> (u64, Option<Lost>) {
        let first = self
            .kept
            .iter()
            .find(|event| event.wall >= time && event.index > self.floor);
        let after = first.map_or(applied, |event| event.index - 1);
        let lost = Lost {
            index: self.floor,
            known_since: self.known_since,
        };
        (after, (time < self.known_since).then_some(lost))
    }

    /// At least `most` events after this index, unless there are fewer; never a part of those of one entry.
    pub(super) fn after(&self, index: u64, most: usize, applied: u64) -> Result<Page, Lost> {
        if index < self.floor {
            return Err(Lost {
                index: self.floor,
                known_since: self.known_since,
            });
        }
        let begin = self.kept.partition_point(|event| event.index <= index);
        let end = match self.kept.get(begin + most) {
            Some(next) => self.kept.partition_point(|event| event.index <= next.index),
            None => self.kept.len(),
        };
        let events: Vec<_> = self.kept.range(begin..end).cloned().collect();
        let is_last = end == self.kept.len();
        let upto = match events.last() {
            Some(last) if !is_last => last.index,
            // Another manager told of what this one has not applied yet.
            _ => applied.max(index),
        };
        Ok(Page {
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
        store::{Applied, Change, Entry, Store},
    };

    /// Networks made in one entry each, at the time of its index, `each` a time.
    fn record(history: &mut History, store: &mut Store, indexes: std::ops::RangeInclusive<u64>, each: usize) {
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
            let changes = (0..each).map(|number| format!("n{index}-{number}")).map(network);
            let entry = Entry {
                min_version: 1,
                term: 1,
                planned_after: before.last_effective_index(),
                wall: WallTime(i64::try_from(index).unwrap()),
                changes: changes.map(Change::from).collect(),
                ..Entry::default()
            };
            let Applied::Took(changes) = store.apply(index, 1, entry) else {
                panic!("dropped");
            };
            history.record(&changes, &before, store.view());
        }
    }

    #[test]
    fn pages_hold_whole_entries_and_lose_nothing() {
        let mut store = Store::new();
        let mut history = History::new(store.view(), WallTime(0));
        record(&mut history, &mut store, 1..=10, 3);
        let (mut index, mut seen) = (0, 0);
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
        // A manager that lags says nothing and does not take its reader back.
        let behind = history.after(20, 4, 12).unwrap();
        assert_eq!((behind.events.len(), behind.upto), (0, 20));
        assert_eq!(history.since(WallTime(4), 12), (3, None));
        assert_eq!(history.since(WallTime(11), 12), (12, None));
    }

    #[test]
    fn what_is_forgotten_is_said() {
        let mut store = Store::new();
        let mut history = History::new(store.view(), WallTime(0));
        record(&mut history, &mut store, 1..=30, 1000);
        assert!(history.kept.len() <= EVENTS_KEPT && history.bytes <= BYTES_KEPT);
        let lost = history.after(1, 10, 30).unwrap_err();
        assert!(lost.index > 1, "{lost:?}");
        assert_eq!(history.since(WallTime(1), 30), (lost.index, Some(lost)));
        assert!(history.after(lost.index, 10, 30).is_ok());
        // One that begins with a state does not know what led to it, unless its log tells.
        let mut later = History::new(store.view(), WallTime(100));
        assert!(later.since(WallTime(31), 30).1.is_some());
        record(&mut later, &mut store, 31..=31, 1);
        assert_eq!(later.since(WallTime(31), 31), (30, None));
    }
}
