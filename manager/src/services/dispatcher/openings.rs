//! Computes the first assignments of sessions, one session at a time and outside the manager's loop.
//!
//! A worker that reconnects gets what it has missed, as long as this manager still has those events.

use crate::driver::Handle;
use shoal_api::{convert::assignments_parts, v1};
use shoal_core::dispatcher::{Opening, Position};
use std::{pin::Pin, sync::Arc};
use tokio::{
    sync::Mutex,
    task::{JoinError, spawn_blocking},
};

type Parts = Result<Vec<v1::Assignments>, JoinError>;

/// Messages that are being computed, or wait for their turn.
pub(super) type PendingOpening = Pin<Box<dyn Future<Output = Parts> + Send + Sync>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Openings {
    /// A thousand workers that connect together take one core, and leave the others to Raft.
    turn: Arc<Mutex<()>>,
}

impl Openings {
    /// `held` is the position from which the worker accepts a diff.
    pub(super) fn compute(
        &self,
        handle: &Handle,
        opening: Box<Opening>,
        held: Option<Position>,
    ) -> PendingOpening {
        let (turn, handle) = (Arc::clone(&self.turn), handle.clone());
        // A task of its own: a session that is stuck on a slow worker must not sit on the turn.
        let computing = tokio::spawn(async move {
            let _turn = turn.lock().await;
            spawn_blocking(move || parts(&handle, &opening, held)).await
        });
        let computing = tokio_util::task::AbortOnDropHandle::new(computing);
        Box::pin(async move { computing.await? })
    }
}

fn parts(handle: &Handle, opening: &Opening, held: Option<Position>) -> Vec<v1::Assignments> {
    let missed = held.and_then(|held| Some((held, handle.subscribe(Some(held.index)).ok()?.missed)));
    assignments_parts(match missed {
        Some((held, events)) => opening.since(held, &events),
        None => opening.full(),
    })
}

/// Waits forever if nothing is being computed.
pub(super) async fn computed(pending: &mut Option<PendingOpening>) -> Parts {
    let Some(computing) = pending else {
        return std::future::pending().await;
    };
    let parts = computing.await;
    *pending = None;
    parts
}
