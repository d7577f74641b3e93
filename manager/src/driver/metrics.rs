//! Metrics of a running manager: log progress, disk latency and failures of its tasks.
//!
//! The driver and its disk thread update them, and the node exports them. They influence no decisions.

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};
use shoal_core::model::WallTime;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

/// The manager's metrics. Clones share the same values.
#[derive(Clone, Debug)]
pub struct ManagerMetrics {
    /// Log entries applied since this manager started.
    pub applied_entries: Counter,
    /// The duration of each synced log write, in seconds.
    pub disk_sync: Histogram,
    committed: Arc<AtomicU64>,
    tasks: Arc<Mutex<BTreeMap<&'static str, TaskResults>>>,
}

/// What one of the leader's background tasks has done on this manager.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskResults {
    pub panics: u64,
    pub last_success: Option<WallTime>,
    pub last_error: Option<WallTime>,
    /// Makes the task panic when it next records a result.
    #[cfg(test)]
    pub(crate) must_panic: bool,
}

impl Default for ManagerMetrics {
    fn default() -> Self {
        Self {
            applied_entries: Counter::default(),
            // From 0.25 ms (a fast SSD) to 4 s (a failing disk).
            disk_sync: Histogram::new(exponential_buckets(0.000_25, 2.0, 15)),
            committed: Arc::default(),
            tasks: Arc::default(),
        }
    }
}

impl ManagerMetrics {
    /// Returns the commit index known to this manager.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Returns the results of the leader's tasks, by name.
    pub fn tasks(&self) -> BTreeMap<&'static str, TaskResults> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that one of the leader's tasks has finished a piece of work, or has found none.
    pub(crate) fn record_task(&self, task: &'static str, has_succeeded: bool) {
        #[cfg(test)]
        assert!(
            !self.update_task(task, |it| std::mem::take(&mut it.must_panic)),
            "planted fault"
        );
        self.update_task(task, |results| {
            if has_succeeded {
                results.last_success = Some(super::wall_now());
            } else {
                results.last_error = Some(super::wall_now());
            }
        });
    }

    pub(crate) fn update_task<T>(&self, task: &'static str, change: impl FnOnce(&mut TaskResults) -> T) -> T {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        change(tasks.entry(task).or_default())
    }

    pub(super) fn set_committed(&self, index: u64) {
        self.committed.store(index, Ordering::Relaxed);
    }
}
