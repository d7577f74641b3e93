//! Runs the background work of a leader: once per term, and again after a panic.
//!
//! A manager stays the leader when such a task fails, so nothing else would take over its backups or renewals.

pub(crate) mod acme;
pub(crate) mod alerts;
pub(crate) mod autoscaler;
pub mod backup;
mod changes;
pub(crate) mod floating;
pub(crate) mod hooks;
pub(crate) mod membership;
pub(crate) mod mirrors;
pub(crate) mod ordered;
pub mod problems;
pub(crate) mod volumes;

use crate::driver::{DriverHandle, LeaderState, ManagerMetrics};
use futures::FutureExt as _;
use std::{panic::AssertUnwindSafe, time::Duration};
use tokio::{sync::watch, time::sleep};

/// The pause before a failed task starts again, so that a lasting fault does not flood the log.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// Work that only the leader does. Its state is in the store, so it can be dropped at any point.
pub(crate) trait LeaderTask: Send + Sync + 'static {
    /// The task's name in logs and metrics.
    const NAME: &'static str;

    /// Works until it is dropped, and calls `ManagerMetrics::record_task` after each round. It may return if the manager stops.
    fn lead(&self, term: u64) -> impl Future<Output = ()> + Send;

    /// Discards what an ended `lead` has left in memory.
    fn reset(&self) {}
}

/// Runs the task whenever this manager is the leader, until the driver stops.
pub(crate) fn supervise<T: LeaderTask>(
    handle: &DriverHandle,
    task: T,
) -> impl Future<Output = ()> + Send + use<T> {
    run(handle.leader(), handle.metrics().clone(), task)
}

/// Runs work of the task `T`. If it panics, reports that and returns `None`.
pub(crate) async fn catch_panic<T: LeaderTask, R>(
    metrics: &ManagerMetrics,
    work: impl Future<Output = R>,
) -> Option<R> {
    let result = AssertUnwindSafe(work).catch_unwind().await.ok();
    if result.is_none() {
        tracing::error!(
            task = T::NAME,
            "a task of the leader has panicked, and starts again"
        );
        metrics.update_task(T::NAME, |results| results.panics += 1);
        metrics.record_task(T::NAME, false);
    }
    result
}

async fn run<T: LeaderTask>(mut leader: watch::Receiver<LeaderState>, metrics: ManagerMetrics, task: T) {
    metrics.update_task(T::NAME, |_| ());
    while let Ok(term) = leader
        .wait_for(|state| state.established)
        .await
        .map(|state| state.term)
    {
        let work = async {
            catch_panic::<T, _>(&metrics, task.lead(term)).await;
            sleep(RESTART_DELAY).await;
        };
        let is_deposed = |state: &LeaderState| !state.established || state.term != term;
        let has_stopped = tokio::select! {
            () = work => false,
            has_stopped = async { leader.wait_for(is_deposed).await.is_err() } => has_stopped,
        };
        task.reset();
        if has_stopped {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::sync::mpsc;

    /// Reports each start and reset, and panics in its first run.
    struct Faulty(mpsc::UnboundedSender<Option<u64>>, AtomicBool);

    impl LeaderTask for Faulty {
        const NAME: &'static str = "faulty";

        async fn lead(&self, term: u64) {
            self.0.send(Some(term)).unwrap();
            assert!(self.1.swap(true, Ordering::Relaxed), "planted fault");
            std::future::pending::<()>().await;
        }

        fn reset(&self) {
            self.0.send(None).unwrap();
        }
    }

    #[tokio::test]
    async fn task_starts_again_after_a_panic_and_in_each_term() {
        let state = |term| LeaderState {
            leader: Some(1),
            term,
            established: true,
            sole_voter: true,
        };
        let (leader, receiver) = watch::channel(state(1));
        let (sender, mut events) = mpsc::unbounded_channel();
        let metrics = ManagerMetrics::default();
        let supervisor = tokio::spawn(run(
            receiver,
            metrics.clone(),
            Faulty(sender, AtomicBool::new(false)),
        ));
        for expected in [Some(1), None, Some(1)] {
            assert_eq!(events.recv().await, Some(expected));
        }
        leader.send(state(2)).unwrap();
        for expected in [None, Some(2)] {
            assert_eq!(events.recv().await, Some(expected));
        }
        assert_eq!(metrics.tasks()["faulty"].panics, 1);
        drop(leader);
        supervisor.await.unwrap();
    }
}
