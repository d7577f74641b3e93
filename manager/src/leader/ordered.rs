//! Continues the stops and restarts that wait for their turn. `shoal_core::request::ordered` decides when that is.

use super::LeaderTask;
use crate::driver::DriverHandle;
use shoal_core::request::{Request, ordered};
use std::time::Duration;
use tokio::time::sleep;

/// The shortest time between two examinations of the store, which bounds their cost while it changes quickly.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Like `MIN_INTERVAL`, while no change is pending.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

/// The delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct OrderedChanges(pub(crate) DriverHandle);

impl LeaderTask for OrderedChanges {
    const NAME: &'static str = "ordered-changes";

    async fn lead(&self, _term: u64) {
        let handle = &self.0;
        let mut applied = handle.applied();
        loop {
            applied.mark_unchanged();
            let view = handle.view();
            let is_idle = ordered::pending(&view).next().is_none();
            let is_due = !is_idle && ordered::is_due(&view);
            drop(view);
            if is_due && let Err(error) = handle.propose_unattended(Request::ContinueChanges, None).await {
                tracing::warn!(%error, "cannot continue a stop or restart");
                handle.metrics().record_task(Self::NAME, false);
                sleep(RETRY_DELAY).await;
                continue;
            }
            handle.metrics().record_task(Self::NAME, true);
            sleep(if is_idle { IDLE_INTERVAL } else { MIN_INTERVAL }).await;
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}
