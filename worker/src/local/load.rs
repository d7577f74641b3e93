//! Reads the CPU and request counters for the leader's autoscaler.

use super::LocalService;
use shoal_core::plan::autoscaler::{LoadQuery, LoadSample};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The origin of the samples' clock. After a restart the clock goes back, and the leader waits for further samples.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

impl LocalService {
    pub(super) async fn read_load(&self, query: LoadQuery) -> LoadSample {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut sample = LoadSample::default();
        let Some(worker) = self.worker.borrow().clone() else {
            return sample;
        };
        if !query.services.is_empty() {
            let totals = worker.proxy_metrics.status(false).await.request_micros;
            for service in query.services {
                // A node that does not route a service has none of its requests.
                let total = totals.get(&service).copied().unwrap_or_default();
                sample.requests.insert(service, total);
            }
        }
        sample.at = micros(ORIGIN.elapsed());
        for task in query.tasks {
            if let Some(posted) = worker.board.get(&task)
                && let Ok(stats) = self.runtime.stats(&posted.container).await
            {
                sample.cpu.extend(stats.cpu.map(|time| (task, micros(time))));
            }
        }
        sample
    }
}
