//! A watch stream of service and task changes, for commands that wait for the cluster.
//!
//! If the manager becomes unavailable, the watch reconnects and starts from a new snapshot.

use crate::{
    connect::Connection,
    response::{is_transient, rpc_error, watch_events},
};
use anyhow::{Context, Result, bail};
use shoal_api::v1::{self, watch_response::Response};
use shoal_core::{
    model::{Service, ServiceId, Task},
    store::{Object, StoreView},
};
use std::time::{Duration, Instant};
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

/// How long to keep reconnecting. Enough for a daemon restart or a leader election.
pub(super) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between attempts.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// An event from the watch.
#[derive(Clone, Debug)]
pub(crate) enum WatchEvent {
    Service(Box<Service>),
    ServiceRemoved(String),
    Task(Box<Task>),
    TaskRemoved(Box<Task>),
    /// Discard all state: a new snapshot follows.
    Reset,
    /// The end of the snapshot. Later events are live changes.
    SnapshotEnd,
}

pub(crate) struct Watch<'c> {
    connection: &'c Connection,
    request: v1::WatchRequest,
    events: Option<Streaming<v1::WatchResponse>>,
    /// When the connection was lost.
    lost_at: Option<Instant>,
}

/// Passes each version of a service to `examine`, until that returns a value or fails.
pub(crate) async fn watch_service<T>(
    connection: &Connection,
    id: &ServiceId,
    mut examine: impl FnMut(&Service) -> Result<Option<T>>,
) -> Result<T> {
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Service.into()],
        services: vec![id.to_string()],
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut watch = Watch::open(connection, request).await?;
    let mut exists = false;
    loop {
        for event in watch.next().await? {
            match event {
                WatchEvent::Service(service) => match examine(&service)? {
                    Some(value) => return Ok(value),
                    None => exists = true,
                },
                WatchEvent::Reset => exists = false,
                WatchEvent::SnapshotEnd if exists => {}
                WatchEvent::SnapshotEnd | WatchEvent::ServiceRemoved(_) => {
                    bail!("the service was removed")
                }
                WatchEvent::Task(_) | WatchEvent::TaskRemoved(_) => {}
            }
        }
    }
}

/// Applies a response to a copy of the state, and returns whether the view is complete.
pub(crate) fn mirror(view: &mut StoreView, response: v1::WatchResponse) -> Result<bool> {
    let is_complete = matches!(
        response.response,
        Some(Response::SnapshotEnd(_) | Response::Events(_))
    );
    match response.response {
        Some(Response::Resync(_)) => *view = StoreView::default(),
        Some(Response::Snapshot(batch)) => {
            for object in batch.objects {
                view.put(object.try_into()?);
            }
        }
        Some(Response::Events(batch)) => {
            for event in batch.events {
                let kind = event.kind();
                let object = Object::try_from(
                    event
                        .object
                        .context("the manager sent an event without its object")?,
                )?;
                match kind {
                    v1::EventKind::Removed => drop(view.delete(&object.key())),
                    _ => view.put(object),
                }
            }
        }
        Some(Response::SnapshotEnd(_)) | None => {}
    }
    Ok(is_complete)
}

impl<'c> Watch<'c> {
    /// Opens the watch. `request` must ask for a snapshot.
    pub(crate) async fn open(connection: &'c Connection, request: v1::WatchRequest) -> Result<Self> {
        let events = connection
            .watch()
            .watch(request.clone())
            .await
            .map_err(rpc_error)?;
        Ok(Self {
            connection,
            request,
            events: Some(events.into_inner()),
            lost_at: None,
        })
    }

    /// Returns the next batch of events. Cancel-safe: no events are lost, but the delay before a reconnect
    /// starts over.
    pub(crate) async fn next(&mut self) -> Result<Vec<WatchEvent>> {
        watch_events(self.next_response().await?)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.events.is_some()
    }

    /// Like `next`, but returns the manager's message. A reconnect appears as a request to resync.
    pub(super) async fn next_response(&mut self) -> Result<v1::WatchResponse> {
        loop {
            let status = match &mut self.events {
                Some(events) => match events.next().await {
                    Some(Ok(response)) => {
                        self.lost_at = None;
                        return Ok(response);
                    }
                    Some(Err(status)) => status,
                    None => Status::unavailable("the manager ended the watch"),
                },
                None => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    match self.connection.watch().watch(self.request.clone()).await {
                        Ok(events) => {
                            self.events = Some(events.into_inner());
                            return Ok(v1::WatchResponse {
                                response: Some(Response::Resync(v1::Resync::default())),
                            });
                        }
                        Err(status) => status,
                    }
                }
            };
            self.events = None;
            let lost_at = *self.lost_at.get_or_insert_with(Instant::now);
            if !is_transient(&status) || lost_at.elapsed() > RECONNECT_TIMEOUT {
                return Err(rpc_error(status));
            }
        }
    }
}
