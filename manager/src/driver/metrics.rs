//! Metrics of a running manager: log progress, disk latency and failures of its tasks.
//!
//! The driver and its disk thread update them, and the node exports them. They influence no decisions.

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};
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
    task_panics: Arc<Mutex<BTreeMap<&'static str, u64>>>,
}

impl Default for ManagerMetrics {
    fn default() -> Self {
        Self {
            applied_entries: Counter::default(),
            // From 0.25 ms (a fast SSD) to 4 s (a failing disk).
            disk_sync: Histogram::new(exponential_buckets(0.000_25, 2.0, 15)),
            committed: Arc::default(),
            task_panics: Arc::default(),
        }
    }
}

impl ManagerMetrics {
    /// Returns the commit index known to this manager.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Returns how often each of the leader's tasks has panicked.
    pub fn task_panics(&self) -> BTreeMap<&'static str, u64> {
        self.task_panics
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn add_task_panics(&self, task: &'static str, count: u64) {
        let mut panics = self.task_panics.lock().unwrap_or_else(PoisonError::into_inner);
        *panics.entry(task).or_default() += count;
    }

    pub(super) fn set_committed(&self, index: u64) {
        self.committed.store(index, Ordering::Relaxed);
    }
}
