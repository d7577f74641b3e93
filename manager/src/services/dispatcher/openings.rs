//! Computes the initial assignments of sessions, one at a time and outside the manager's loop.
//!
//! A reconnecting worker gets only the changes it missed, as long as this manager still has those events.

use crate::driver::DriverHandle;
use shoal_api::{convert::split_assignments, v1};
use shoal_core::plan::dispatcher::{Position, SessionStart};
use std::{pin::Pin, sync::Arc};
use tokio::{
    sync::Mutex,
    task::{JoinError, spawn_blocking},
};

type OpeningResult = Result<Vec<v1::Assignments>, JoinError>;

/// Initial assignments that are being computed or are queued.
pub(super) type PendingOpening = Pin<Box<dyn Future<Output = OpeningResult> + Send + Sync>>;

#[derive(Clone, Debug, Default)]
pub(super) struct OpeningQueue {
    /// Serializes the work, so that a thousand workers connecting at once use one core and leave the rest to
    /// Raft.
    lock: Arc<Mutex<()>>,
}

impl OpeningQueue {
    /// Starts computing a session's initial assignments. `held` is the log position of those that the worker
    /// already has, if a diff from there is enough.
    pub(super) fn compute(
        &self,
        handle: &DriverHandle,
        opening: Box<SessionStart>,
        held: Option<Position>,
    ) -> PendingOpening {
        let lock = Arc::clone(&self.lock);
        let handle = handle.clone();
        // Use a separate task, so that a session blocked on a slow worker does not hold the lock.
        let computing = tokio::spawn(async move {
            let _guard = lock.lock().await;
            spawn_blocking(move || compute_parts(&handle, &opening, held)).await
        });
        let computing = tokio_util::task::AbortOnDropHandle::new(computing);
        Box::pin(async move { computing.await? })
    }
}

fn compute_parts(
    handle: &DriverHandle,
    opening: &SessionStart,
    held: Option<Position>,
) -> Vec<v1::Assignments> {
    let missed = held.and_then(|held| Some((held, handle.subscribe(Some(held.index)).ok()?.missed)));
    split_assignments(match missed {
        Some((held, events)) => opening.since(held, &events),
        None => opening.full(),
    })
}

/// Waits for the initial assignments that are being computed, or forever if there are none.
pub(super) async fn next_opening(pending: &mut Option<PendingOpening>) -> OpeningResult {
    let Some(computing) = pending else {
        return std::future::pending().await;
    };
    let parts = computing.await;
    *pending = None;
    parts
}
