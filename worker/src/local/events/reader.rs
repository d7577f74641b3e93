//! `Local.Events`: replays and follows the journal for one client.
//!
//! A page is read only when the client's connection accepts more, so a client that stops reading costs one
//! page.

use super::NodeEvents;
use crate::clock;
use futures::stream::{self, BoxStream, StreamExt};
use shoal_api::v1::{self, NodeEventsResponse};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::Status;

/// The longest sleep before `until` is compared with the wall clock again, which may have been set.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) type EventStream = BoxStream<'static, Result<NodeEventsResponse, Status>>;

struct EventReader {
    events: NodeEvents,
    changed: watch::Receiver<()>,
    cursor: v1::EventCursor,
    /// The number of the first event that was recorded after the request.
    first_live: u64,
    /// The earliest time of a replayed event. As in Docker, it does not apply to live events.
    since: i64,
    until: Option<i64>,
}

impl NodeEvents {
    /// Returns the events that `request` selects. Every event that is recorded after this call is included.
    pub(crate) fn read(&self, request: v1::NodeEventsRequest) -> EventStream {
        let state = self.state();
        let journal = state.journal.created_at;
        let end = state.journal.end();
        drop(state);
        let (next, since) = match request.resume {
            Some(cursor) if cursor.journal == journal => (cursor.next, request.since),
            Some(_) => (0, None),
            None if request.since.is_some() || request.until.is_some() => (0, request.since),
            None => (end, None),
        };
        let reader = EventReader {
            events: self.clone(),
            changed: self.0.changed.subscribe(),
            cursor: v1::EventCursor { journal, next },
            first_live: end,
            since: since.unwrap_or(i64::MIN),
            until: request.until,
        };
        let first = reader.response(Vec::new(), false);
        let rest = stream::unfold(Some(reader), |reader| async move {
            let mut reader = reader?;
            let response = reader.next().await?;
            let reader = (!response.end).then_some(reader);
            Some((response, reader))
        });
        stream::iter([first]).chain(rest).map(Ok).boxed()
    }
}

impl EventReader {
    /// Returns the next response, or `None` if the daemon is stopping.
    async fn next(&mut self) -> Option<NodeEventsResponse> {
        loop {
            self.changed.mark_unchanged();
            let remaining = self.until.map(|until| until.saturating_sub(clock::wall().0));
            let (page, is_closed) = {
                let state = self.events.state();
                (
                    state.journal.read(self.cursor.next, Instant::now()),
                    state.is_closed,
                )
            };
            self.cursor.next = page.next;
            let is_past = |event: &v1::NodeEvent| self.until.is_some_and(|until| event.wall > until);
            if let Some((_, last)) = page.events.last() {
                let is_end = is_past(last);
                let selected = page.events.into_iter().filter(|(number, event)| {
                    (event.wall >= self.since || *number >= self.first_live) && !is_past(event)
                });
                return Some(self.response(selected.map(|(_, event)| event).collect(), is_end));
            }
            if remaining.is_some_and(|nanos| nanos < 0) && page.held_until.is_none() {
                return Some(self.response(Vec::new(), true));
            }
            if is_closed {
                return None;
            }
            let end = remaining.and_then(|nanos| u64::try_from(nanos).ok());
            let end = end.map(|nanos| Instant::now() + Duration::from_nanos(nanos).min(CLOCK_CHECK_INTERVAL));
            tokio::select! {
                changed = self.changed.changed() => changed.ok()?,
                () = clock::sleep_until(page.held_until.or(end)) => {}
            }
        }
    }

    fn response(&self, events: Vec<v1::NodeEvent>, end: bool) -> NodeEventsResponse {
        NodeEventsResponse {
            events,
            cursor: Some(self.cursor),
            end,
        }
    }
}
