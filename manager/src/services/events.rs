//! `Watch.Events`: the user-facing cluster events shown by `shoal events`.
//!
//! Every manager sends the same events at the same positions, so a client can resume on another manager
//! without gaps or duplicates. A slow reader blocks nothing; the stream reports any events that it has
//! permanently missed.

use crate::driver::{DriverHandle, EventGap, sleep_until_wall, wall_now};
use shoal_api::{
    convert::{Details, status},
    limits::BATCH_OBJECTS,
    v1::{
        self, ErrorCode, EventsEnd, EventsLost, EventsRequest, EventsResponse,
        events_response::Response as EventsMessage,
    },
};
use shoal_core::{
    model::{UserRights, WallTime},
    plan::dispatcher::Position,
    report::events::{ClusterEvent, EventFilter},
    store::user_scope,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;
use tonic::Status;

/// After this many filtered-out events, the client is sent its current position, so that it can still resume
/// from there. Far fewer than a manager retains.
const MAX_SKIPPED_EVENTS: usize = 1000;
/// How often the client is sent its position while the log advances without matching events. An old position
/// may no longer be resumable once managers have saved a snapshot.
const POSITION_INTERVAL: Duration = Duration::from_secs(10);

pub(super) type EventSender = mpsc::Sender<Result<EventsResponse, Status>>;

/// The client has disconnected or was asked to use another manager.
pub(super) struct ClientGone;

/// The state of one client's event stream.
pub(super) struct EventReader {
    handle: DriverHandle,
    filter: EventFilter,
    /// Set for a viewer or operator.
    rights: Option<UserRights>,
    resume: Option<Position>,
    since: Option<WallTime>,
    until: Option<WallTime>,
    position: Position,
    /// Number of events skipped since the last message.
    skipped: usize,
    last_sent: Instant,
}

impl EventReader {
    pub(super) fn new(
        handle: DriverHandle,
        rights: Option<UserRights>,
        request: EventsRequest,
    ) -> Result<Self, Status> {
        let pairs = request
            .filters
            .into_iter()
            .map(|filter| (filter.key, filter.value));
        let filter = EventFilter::new(pairs).map_err(|error| {
            status(Details::new(ErrorCode::Invalid, error.to_string()).with_field("filter"))
        })?;
        let since = request.since.map(WallTime);
        let until = request.until.map(WallTime);
        if let (Some(since), Some(until)) = (since, until)
            && since > until
        {
            let details = Details::new(ErrorCode::Invalid, "expected a time after that of since");
            return Err(status(details.with_field("until")));
        }
        let resume = request.resume.map(|at| Position {
            epoch: at.epoch,
            index: at.index,
        });
        Ok(Self {
            handle,
            filter,
            rights,
            resume,
            since,
            until,
            position: Position::default(),
            skipped: 0,
            last_sent: Instant::now(),
        })
    }

    pub(super) async fn run(mut self, output: &EventSender) -> Result<(), ClientGone> {
        let mut applied = self.handle.applied();
        self.seek_start(output).await?;
        loop {
            applied.mark_unchanged();
            let is_over = self.until.is_some_and(|until| until <= wall_now());
            // Catch up with the leader before ending the stream: events up to `until` may not have replicated
            // here yet.
            if is_over && let Err(error) = self.handle.read_index().await {
                drop(output.send(Err(super::read_error_status(&error))).await);
                return Err(ClientGone);
            }
            self.send_pending(output).await?;
            if is_over {
                return send(output, EventsMessage::End(EventsEnd {})).await;
            }
            tokio::select! {
                changed = applied.changed() => changed.or(Err(ClientGone))?,
                () = sleep_until_wall(self.until) => {}
            }
        }
    }

    async fn seek_start(&mut self, output: &EventSender) -> Result<(), ClientGone> {
        let current = Position::of(&self.handle.view());
        if let Some(resume) = self.resume {
            if resume.epoch == current.epoch {
                self.position = resume;
                return Ok(());
            }
            let reason = "the cluster was recovered: some events before and after it may be missing";
            let known_since = self.since.unwrap_or_else(wall_now);
            send_lost(output, reason, known_since).await?;
        }
        let (position, missing) = self.handle.position_since(self.since);
        self.position = position;
        if let Some(EventGap { known_since, .. }) = missing {
            send_lost(output, EVICTED_REASON, known_since).await?;
        }
        self.send_position(output).await
    }

    /// Sends all known events after the current position.
    async fn send_pending(&mut self, output: &EventSender) -> Result<(), ClientGone> {
        loop {
            let page = match self
                .handle
                .cluster_events_after(self.position.index, BATCH_OBJECTS)
            {
                Ok(page) => page,
                Err(EventGap { index, known_since }) => {
                    self.position.index = index;
                    send_lost(output, EVICTED_REASON, known_since).await?;
                    continue;
                }
            };
            let advanced = page.upto > self.position.index;
            self.position.index = page.upto;
            let matching: Vec<v1::ClusterEvent> = page
                .events
                .iter()
                .filter(|event| self.until.is_none_or(|until| event.wall <= until))
                .filter(|event| self.filter.matches(event))
                .filter(|event| {
                    self.rights
                        .as_ref()
                        .is_none_or(|it| user_scope::contains_event(it, event))
                })
                .map(to_wire)
                .collect();
            self.skipped += page.events.len();
            let overdue = self.skipped >= MAX_SKIPPED_EVENTS || self.last_sent.elapsed() >= POSITION_INTERVAL;
            if !matching.is_empty() {
                self.send_events(matching, output).await?;
            } else if advanced && overdue {
                self.send_position(output).await?;
            }
            if page.is_last {
                return Ok(());
            }
        }
    }

    /// Sends events in bounded batches. The last batch carries the resume position.
    async fn send_events(
        &mut self,
        events: Vec<v1::ClusterEvent>,
        output: &EventSender,
    ) -> Result<(), ClientGone> {
        let mut events = events.into_iter().peekable();
        while events.peek().is_some() {
            let part: Vec<_> = events.by_ref().take(BATCH_OBJECTS).collect();
            let is_last = events.peek().is_none();
            self.send_batch(part, is_last, output).await?;
        }
        Ok(())
    }

    async fn send_position(&mut self, output: &EventSender) -> Result<(), ClientGone> {
        self.send_batch(Vec::new(), true, output).await
    }

    async fn send_batch(
        &mut self,
        events: Vec<v1::ClusterEvent>,
        is_last: bool,
        output: &EventSender,
    ) -> Result<(), ClientGone> {
        self.skipped = 0;
        self.last_sent = Instant::now();
        let position = is_last.then_some(v1::Position {
            epoch: self.position.epoch,
            index: self.position.index,
        });
        send(
            output,
            EventsMessage::Events(v1::ClusterEvents { events, position }),
        )
        .await
    }
}

const EVICTED_REASON: &str = "the manager does not have the events before this time any more";

async fn send_lost(output: &EventSender, reason: &str, known_since: WallTime) -> Result<(), ClientGone> {
    let lost = EventsLost {
        reason: reason.to_owned(),
        known_since: known_since.0,
    };
    send(output, EventsMessage::Lost(lost)).await
}

fn to_wire(event: &Arc<ClusterEvent>) -> v1::ClusterEvent {
    v1::ClusterEvent {
        wall: event.wall.0,
        r#type: event.object.subject.name().to_owned(),
        action: event.action.name().to_owned(),
        id: event.object.id.clone(),
        attributes: event.display_attributes(),
    }
}

async fn send(output: &EventSender, response: EventsMessage) -> Result<(), ClientGone> {
    let response = EventsResponse {
        response: Some(response),
    };
    output.send(Ok(response)).await.or(Err(ClientGone))
}
