//! Publishes the applied state and a bounded log of the events that led to it.
//!
//! State and events are published together, so a subscriber sees each event exactly once after its initial
//! state. A subscriber that falls too far behind must resync; the publisher never waits.

use super::{
    history::{EventGap, EventHistory, EventPage, size_limit},
    wall_now,
};
use postcard::ser_flavors::Size;
use shoal_core::{
    model::{NodeId, Timestamp, WallTime},
    plan::dispatcher::Position,
    report::events::audience,
    store::{Event, StoreView},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};
use tokio::sync::{broadcast, mpsc, watch};

/// Maximum number of events retained for resuming clients. Covers a brief disconnect at full load.
const MAX_EVENTS: usize = 10_000;

/// Maximum memory used by retained events. Each event keeps an old version of its object alive, and that can
/// be large: a network with many recently released addresses takes 16 KiB.
const MAX_EVENT_BYTES: usize = 4 << 20;

/// The fixed memory cost of an event and its object, in addition to the object's contents.
const EVENT_OVERHEAD: usize = 512;

/// Maximum number of batches queued for a slow subscriber.
const MAX_SUBSCRIBER_LAG: usize = 1024;

/// The requested position is no longer available, or the subscriber fell behind. It must read the state
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the events since then are no longer known: read the state again")]
pub struct NeedsResync;

#[derive(Debug)]
pub(super) struct EventLog {
    inner: Mutex<Inner>,
    live: broadcast::Sender<Batch>,
    /// The index of the published state, for readers that pull at their own pace.
    applied: watch::Sender<u64>,
}

/// The events of one state machine step. `None` means that the state was replaced.
type Batch = Option<Arc<Vec<Event>>>;

#[derive(Debug)]
struct Inner {
    view: StoreView,
    /// The hash of `view`. `published` is the time at which both were set.
    digest: [u8; 32],
    published: Instant,
    history: VecDeque<RetainedEvent>,
    /// The total size of `history`.
    bytes: usize,
    /// All events after this index are in `history`.
    floor: u64,
    /// The time of the last event that was dropped from `history`, if any.
    floor_wall: Option<WallTime>,
    /// The events shown by `shoal events`. They are retained for longer than `history`.
    cluster_events: EventHistory,
    /// Subscribers to the batches that concern one node. One that must resync is dropped.
    by_node: BTreeMap<NodeId, Vec<mpsc::Sender<Arc<Vec<Event>>>>>,
}

#[derive(Debug)]
struct RetainedEvent {
    event: Event,
    bytes: usize,
}

/// Estimates the memory that retaining an event costs. The previous version of the object is not counted,
/// since the preceding event already holds it.
fn event_size(event: &Event) -> usize {
    let object = postcard::serialize_with_flavor(&event.object, Size::default());
    EVENT_OVERHEAD + object.unwrap_or_default()
}

/// The events since the requested position, and a stream of future events.
#[derive(Debug)]
pub struct Subscription {
    /// The state after `missed`.
    pub view: StoreView,
    pub missed: Vec<Event>,
    pub live: LiveEvents,
}

#[derive(Debug)]
pub struct LiveEvents(Source);

#[derive(Debug)]
enum Source {
    All(broadcast::Receiver<Batch>),
    Node(mpsc::Receiver<Arc<Vec<Event>>>),
}

impl LiveEvents {
    /// Returns the next batch of events. After `NeedsResync`, the caller must subscribe again.
    pub async fn next(&mut self) -> Result<Arc<Vec<Event>>, NeedsResync> {
        let batch = match &mut self.0 {
            Source::All(batches) => batches.recv().await,
            Source::Node(batches) => Ok(batches.recv().await),
        };
        match batch {
            Ok(Some(events)) => Ok(events),
            Ok(None) | Err(broadcast::error::RecvError::Lagged(_)) => Err(NeedsResync),
            // The manager is stopping. Wait here until the caller's task is cancelled.
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

impl Inner {
    fn set(&mut self, view: StoreView, digest: [u8; 32]) {
        self.view = view;
        self.digest = digest;
        self.published = Instant::now();
    }

    /// Returns the events after the given index, or none if it is `None`.
    fn missed(&self, after: Option<u64>) -> Result<Vec<Event>, NeedsResync> {
        let after = after.unwrap_or_else(|| self.view.index());
        if after < self.floor || after > self.view.index() {
            return Err(NeedsResync);
        }
        let seen = self
            .history
            .partition_point(|retained| retained.event.index <= after);
        Ok(self
            .history
            .range(seen..)
            .map(|retained| retained.event.clone())
            .collect())
    }

    fn notify_nodes(&mut self, events: &Arc<Vec<Event>>) {
        for node in audience(events, &self.view) {
            if let Some(subscribers) = self.by_node.get_mut(node) {
                subscribers.retain(|subscriber| subscriber.try_send(Arc::clone(events)).is_ok());
            }
        }
    }

    fn retain(&mut self, events: &[Event]) {
        for event in events {
            let bytes = event_size(event);
            self.bytes += bytes;
            self.history.push_back(RetainedEvent {
                event: event.clone(),
                bytes,
            });
        }
        let max_bytes = size_limit(&self.view, MAX_EVENT_BYTES);
        while self.history.len() > MAX_EVENTS || self.bytes > max_bytes {
            let Some(oldest) = self.history.pop_front() else {
                break;
            };
            self.bytes -= oldest.bytes;
            self.floor = oldest.event.index;
            self.floor_wall = Some(oldest.event.wall);
        }
    }
}

impl EventLog {
    pub(super) fn new(view: StoreView, digest: [u8; 32]) -> Self {
        let floor = view.index();
        let (live, _) = broadcast::channel(MAX_SUBSCRIBER_LAG);
        Self {
            applied: watch::Sender::new(floor),
            inner: Mutex::new(Inner {
                cluster_events: EventHistory::new(&view, wall_now()),
                view,
                digest,
                published: Instant::now(),
                history: VecDeque::new(),
                bytes: 0,
                floor,
                floor_wall: None,
                by_node: BTreeMap::new(),
            }),
            live,
        }
    }

    pub(super) fn view(&self) -> StoreView {
        self.lock().view.clone()
    }

    /// Estimates the cluster time as the last entry's timestamp plus the time since. Accurate enough to
    /// display ages.
    pub(super) fn now(&self) -> Timestamp {
        let inner = self.lock();
        inner.view.now().after(inner.published.elapsed())
    }

    /// Returns the state and its hash.
    pub(super) fn digest(&self) -> (StoreView, [u8; 32]) {
        let inner = self.lock();
        (inner.view.clone(), inner.digest)
    }

    pub(super) fn publish(&self, events: Vec<Event>, view: StoreView, digest: [u8; 32]) {
        let mut inner = self.lock();
        let before = inner.view.clone();
        inner.cluster_events.record(&events, &before, &view);
        self.applied.send_replace(view.index());
        inner.set(view, digest);
        inner.retain(&events);
        let events = Arc::new(events);
        inner.notify_nodes(&events);
        // An error means that there are no subscribers.
        drop(self.live.send(Some(events)));
    }

    /// Publishes a state that advanced only by entries without changes.
    pub(super) fn advance(&self, view: StoreView, digest: [u8; 32]) {
        let mut inner = self.lock();
        self.applied.send_replace(view.index());
        inner.set(view, digest);
    }

    /// Publishes a replacement state that has no event history.
    pub(super) fn reset(&self, view: StoreView, digest: [u8; 32]) {
        let mut inner = self.lock();
        inner.floor = view.index();
        inner.floor_wall = None;
        inner.cluster_events = EventHistory::new(&view, wall_now());
        self.applied.send_replace(view.index());
        inner.history.clear();
        inner.by_node.clear();
        inner.bytes = 0;
        inner.set(view, digest);
        drop(self.live.send(None));
    }

    /// Subscribes to events after the given index, or after the current state if it is `None`.
    pub(super) fn subscribe(&self, after: Option<u64>) -> Result<Subscription, NeedsResync> {
        let inner = self.lock();
        Ok(Subscription {
            view: inner.view.clone(),
            missed: inner.missed(after)?,
            live: LiveEvents(Source::All(self.live.subscribe())),
        })
    }

    /// Like `subscribe`, but only batches whose `audience` includes the node wake the subscriber.
    pub(super) fn subscribe_node(
        &self,
        node: &NodeId,
        after: Option<u64>,
    ) -> Result<Subscription, NeedsResync> {
        let mut inner = self.lock();
        let missed = inner.missed(after)?;
        let (subscriber, batches) = mpsc::channel(MAX_SUBSCRIBER_LAG);
        inner.by_node.retain(|_, subscribers| {
            subscribers.retain(|subscriber| !subscriber.is_closed());
            !subscribers.is_empty()
        });
        inner.by_node.entry(node.clone()).or_default().push(subscriber);
        Ok(Subscription {
            view: inner.view.clone(),
            missed,
            live: LiveEvents(Source::Node(batches)),
        })
    }

    /// Returns a fingerprint of the log up to `index`: the timestamp of its last event, in nanoseconds. All
    /// managers have the same one, since it comes from the leader's clock. A cluster restored from a backup
    /// reuses indexes but not timestamps, so a worker can detect the restore.
    pub(super) fn history_at(&self, index: u64) -> Option<u64> {
        let inner = self.lock();
        if index < inner.floor || index > inner.view.index() {
            return None;
        }
        let count = inner
            .history
            .partition_point(|retained| retained.event.index <= index);
        let last = inner.history.range(..count).next_back();
        let wall = last.map(|retained| retained.event.wall).or(inner.floor_wall)?;
        Some(wall.0.cast_unsigned())
    }

    /// Returns the log position from which to read the events since the time `since`. Also returns a gap if
    /// some of them are no longer retained.
    pub(super) fn position_since(&self, since: Option<WallTime>) -> (Position, Option<EventGap>) {
        let inner = self.lock();
        let mut position = Position::of(&inner.view);
        let Some(since) = since else {
            return (position, None);
        };
        let (after, lost) = inner.cluster_events.since(since, position.index);
        position.index = after;
        (position, lost)
    }

    /// Returns about `limit` user-facing events after `index`.
    pub(super) fn cluster_events_after(&self, index: u64, limit: usize) -> Result<EventPage, EventGap> {
        let inner = self.lock();
        inner.cluster_events.after(index, limit, inner.view.index())
    }

    /// Returns a receiver for the index of the published state.
    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Locks the state. Ignoring poisoning is safe: each update is a single assignment or push.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::{
        model::{IdGen, Meta, Network, NetworkId, NetworkSpec, NetworkStatus, QuarantinedRange},
        store::{ApplyOutcome, Entry, Store},
    };

    /// Uses a network with the longest possible list of recently released addresses, so that each event is
    /// large.
    #[test]
    fn retained_events_are_bounded_by_size() {
        let mut store = Store::new();
        let log = EventLog::new(store.snapshot(), [0; 32]);
        let mut network = Network {
            id: NetworkId::mint(&mut IdGen::from_number(1)),
            meta: Meta::default(),
            spec: NetworkSpec::default(),
            stack: None,
            status: NetworkStatus::default(),
        };
        let quarantined = |first| QuarantinedRange {
            first,
            last: first,
            until: Timestamp(u64::MAX),
        };
        network.status.resting = (0..1024).map(|number| quarantined(2 * number + 1)).collect();
        for index in 1..=2000 {
            network.status.last += 1;
            let entry = Entry {
                min_version: 1,
                term: 1,
                planned_after: store.view().last_effective_index(),
                changes: vec![network.clone().into()],
                ..Entry::default()
            };
            let ApplyOutcome::Applied(events) = store.apply(index, 1, entry) else {
                panic!("dropped");
            };
            log.publish(events, store.snapshot(), [0; 32]);
        }
        let (floor, bytes) = {
            let inner = log.lock();
            let all = inner.history.iter().map(|retained| event_size(&retained.event));
            assert_eq!(all.sum::<usize>(), inner.bytes);
            (inner.floor, inner.bytes)
        };
        assert!(bytes <= MAX_EVENT_BYTES / 4, "{bytes}");
        assert!((1875..1975).contains(&floor), "{floor}");
        assert_eq!(log.subscribe(Some(floor - 1)).unwrap_err(), NeedsResync);
        let missed = log.subscribe(Some(floor)).unwrap().missed;
        assert_eq!(missed.len(), usize::try_from(2000 - floor).unwrap());
    }
}
