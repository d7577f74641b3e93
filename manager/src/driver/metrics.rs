//! Metrics of a running manager: log progress and disk latency.
//!
//! The driver and its disk thread update them, and the node exports them. They influence no decisions.

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The manager's metrics. Clones share the same values.
#[derive(Clone, Debug)]
pub struct ManagerMetrics {
    /// Log entries applied since this manager started.
    pub applied_entries: Counter,
    /// The duration of each synced log write, in seconds.
    pub disk_sync: Histogram,
    committed: Arc<AtomicU64>,
}

impl Default for ManagerMetrics {
    fn default() -> Self {
        Self {
            applied_entries: Counter::default(),
            // From 0.25 ms (a fast SSD) to 4 s (a failing disk).
            disk_sync: Histogram::new(exponential_buckets(0.000_25, 2.0, 15)),
            committed: Arc::default(),
        }
    }
}

impl ManagerMetrics {
    /// Returns the commit index known to this manager.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub(super) fn set_committed(&self, index: u64) {
        self.committed.store(index, Ordering::Relaxed);
    }
}
