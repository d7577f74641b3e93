//! The latest report of each node's proxy. Only the leader receives them, and keeps them in memory.

use shoal_core::{
    model::{NodeId, ServiceId, Timestamp},
    routing::routes::ProxyProblem,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A report that its node has not repeated for this long is dropped.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(crate) struct ProxyReports(Arc<Mutex<BTreeMap<NodeId, NodeReport>>>);

#[derive(Debug)]
pub(crate) struct NodeReport {
    pub(crate) received: Instant,
    pub(crate) problems: Vec<ProxyProblem>,
    /// The numbers of requests and errors, by update.
    pub(crate) canaries: BTreeMap<(ServiceId, Timestamp), (u64, u64)>,
}

impl ProxyReports {
    pub(crate) fn current(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeReport>> {
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reports.retain(|_, report| report.received.elapsed() < REPORT_LIFETIME);
        reports
    }

    pub(crate) fn problems(&self) -> BTreeMap<NodeId, Vec<ProxyProblem>> {
        self.current()
            .iter()
            .map(|(node, it)| (node.clone(), it.problems.clone()))
            .collect()
    }
}
