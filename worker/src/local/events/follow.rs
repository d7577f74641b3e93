//! Receives the changes that only the managers see, over the connection of the worker's session.
//!
//! The changes arrive shortly after the write that caused them has returned. A caller that needs them in the
//! journal first sends a barrier through the stream and waits for its echo.

use super::{NodeEvents, WAIT_TIMEOUT};
use crate::clock;
use futures::{Stream, stream};
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, follow_changes_response::Response, node_changes_client::NodeChangesClient};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

/// How far back, in nanoseconds, a new stream replays changes. Covers a failover to another manager. After a
/// longer gap, containers are reconciled with the manager's list and other events are lost.
const REPLAY_WINDOW: i64 = 10_000_000_000;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The value of `Barrier::passed` while there is no stream, so that nobody waits.
const NO_STREAM: u64 = u64::MAX;

/// The numbers of the last barrier that was requested and of the last that the manager has echoed.
#[derive(Debug)]
pub(super) struct Barrier {
    requested: watch::Sender<u64>,
    passed: watch::Sender<u64>,
}

impl Default for Barrier {
    fn default() -> Self {
        Self {
            requested: watch::Sender::new(0),
            passed: watch::Sender::new(NO_STREAM),
        }
    }
}

impl Barrier {
    /// Returns the messages to the manager: one at once, and one whenever a barrier is requested.
    fn requests(&self, since: i64) -> impl Stream<Item = v1::FollowChangesRequest> + Send + use<> {
        let mut requested = self.requested.subscribe();
        requested.mark_changed();
        stream::unfold(requested, move |mut requested| async move {
            requested.changed().await.ok()?;
            let barrier = *requested.borrow_and_update();
            Some((v1::FollowChangesRequest { since, barrier }, requested))
        })
    }
}

/// Marks the stream as closed when dropped.
struct OpenStream<'a>(&'a Barrier);

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        self.0.passed.send_replace(NO_STREAM);
    }
}

impl NodeEvents {
    /// Follows the manager's changes until the future is dropped.
    pub(crate) async fn follow(&self, channel: Channel) -> Infallible {
        loop {
            if let Err(status) = self.follow_once(channel.clone()).await {
                tracing::debug!(reason = status.message(), "cannot follow the cluster's changes");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits, with a timeout, until the journal has all changes that the managers have committed.
    pub(super) async fn catch_up(&self) {
        let barrier = &self.0.barrier;
        let mut number = 0;
        barrier.requested.send_modify(|requested| {
            *requested += 1;
            number = *requested;
        });
        let mut passed = barrier.passed.subscribe();
        drop(tokio::time::timeout(WAIT_TIMEOUT, passed.wait_for(|passed| *passed >= number)).await);
    }

    async fn follow_once(&self, channel: Channel) -> Result<(), Status> {
        let barrier = &self.0.barrier;
        barrier.passed.send_replace(0);
        let _open = OpenStream(barrier);
        let requests = barrier.requests(self.replay_start());
        let mut client = NodeChangesClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut responses = client.follow(requests).await?.into_inner();
        while let Some(message) = responses.message().await? {
            self.apply(message).await;
        }
        Ok(())
    }

    fn replay_start(&self) -> i64 {
        let state = self.state();
        let unseen = state.journal.created_at.max(state.last_change.saturating_add(1));
        unseen.max(clock::wall().0 - REPLAY_WINDOW)
    }

    async fn apply(&self, message: v1::FollowChangesResponse) {
        let is_own_change = match &message.response {
            Some(Response::Container(_) | Response::Listed(_)) => true,
            Some(Response::Event(event)) => !event.cluster_scope,
            Some(Response::Barrier(_)) | None => false,
        };
        if is_own_change {
            self.0.stored_changes.send_replace(());
        }
        match message.response {
            Some(Response::Container(change)) => {
                let image = self.image_config(&change.image_digest).await;
                self.update(|state| state.apply_change(change, image.labels));
            }
            Some(Response::Event(mut event)) => {
                event.wall = clock::wall().0;
                self.update(|state| state.journal.push(event));
            }
            Some(Response::Listed(listed)) => self.update(|state| state.apply_list(listed.ids)),
            Some(Response::Barrier(number)) => {
                self.0.barrier.passed.send_replace(number);
            }
            None => {}
        }
        let mut state = self.state();
        state.last_change = state.last_change.max(message.wall);
    }
}
