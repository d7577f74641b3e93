//! Samples the CPU and memory of this node's tasks and the requests of its proxy, for tables and graphs.
//!
//! A node without tasks and routes reads nothing. The samples stay in memory until a manager asks for them.

mod failures;
mod history;

use crate::network::RoutedServices;
use crate::network::proxy::ProxyMetrics;
use crate::session::board::Board;
use failures::FailedRequests;
use history::{UsageHistory, UsageSample};
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_api::{usage::FINE, v1};
use shoal_core::model::{ServiceId, TaskState};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

const STEP: Duration = Duration::from_secs(FINE.step_seconds as u64);

type ServiceSamples = BTreeMap<ServiceId, UsageSample>;

/// The usage that this node has recorded. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RecordedUsage(Arc<Mutex<Records>>);

#[derive(Debug)]
struct Records {
    latest: v1::NodeUsageResponse,
    history: UsageHistory,
}

impl RecordedUsage {
    pub(crate) fn latest(&self) -> v1::NodeUsageResponse {
        self.lock().latest.clone()
    }

    pub(crate) fn history(&self, request: &v1::NodeUsageHistoryRequest) -> v1::NodeUsageHistoryResponse {
        let services = request.services.iter().filter_map(|id| id.parse().ok());
        let totals = self
            .lock()
            .history
            .totals(services, request.coarse, request.peaks);
        v1::NodeUsageHistoryResponse {
            points: totals.into_iter().map(Into::into).collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        // Ignoring poisoning is safe: at worst, one sample is incomplete.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the machine's load and disk. A hung disk blocks only one thread.
pub(crate) async fn of_host(runtime: Runtime) -> Option<v1::HostUsage> {
    static READING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let guard = READING.lock().await;
    let read = move || {
        let disk = runtime.disk_space().ok();
        let _guard = guard;
        let (disk_used, disk_free) = disk.map(|it| (it.used, it.free)).unwrap_or_default();
        let load = std::fs::read_to_string("/proc/loadavg")
            .ok()?
            .split(' ')
            .next()?
            .parse()
            .ok()?;
        Some(v1::HostUsage {
            load,
            disk_used,
            disk_free,
        })
    };
    tokio::task::spawn_blocking(read).await.ok()?
}

/// Records usage until the handle is dropped.
pub(crate) fn spawn(
    runtime: &Runtime,
    board: &Arc<Board>,
    proxy: &ProxyMetrics,
    routed: watch::Receiver<RoutedServices>,
) -> (RecordedUsage, AbortOnDropHandle<()>) {
    // Steps are aligned with the wall clock once, so that they coincide on all nodes but ignore later jumps.
    let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
    let step = u32::try_from(wall.as_secs() / STEP.as_secs()).unwrap_or_default();
    let due = Instant::now() + STEP.saturating_sub(wall - STEP * step);
    let usage = RecordedUsage(Arc::new(Mutex::new(Records {
        latest: v1::NodeUsageResponse::default(),
        history: UsageHistory::new(step),
    })));
    let sampler = Sampler {
        runtime: runtime.clone(),
        board: Arc::clone(board),
        proxy: proxy.clone(),
        routed,
        cpu_times: BTreeMap::new(),
        responses: (Instant::now(), ResponseCounts::new()),
        failures: FailedRequests::default(),
    };
    (
        usage.clone(),
        AbortOnDropHandle::new(tokio::spawn(sampler.run(usage, due))),
    )
}

/// Derives rates from consecutive readings of counters.
struct Sampler {
    runtime: Runtime,
    board: Arc<Board>,
    proxy: ProxyMetrics,
    routed: watch::Receiver<RoutedServices>,
    cpu_times: BTreeMap<ContainerId, (Instant, Duration)>,
    responses: (Instant, ResponseCounts),
    failures: FailedRequests,
}

/// The number of each service's responses, and of the errors among them.
type ResponseCounts = BTreeMap<ServiceId, (u64, u64)>;

impl Sampler {
    async fn run(mut self, usage: RecordedUsage, mut due: Instant) {
        // The proxy outlives the daemon, so its counters need not begin at zero.
        self.responses.1 = self.proxy.status(false).await.responses;
        loop {
            sleep_until(due).await;
            let mut samples = self.sample_requests().await;
            let latest = self.sample_tasks(&mut samples).await;
            let mut records = usage.lock();
            records.latest = latest;
            // A late sample is the average of all the steps since the previous one.
            while due <= Instant::now() {
                records.history.record(&samples);
                due += STEP;
            }
        }
    }

    async fn sample_requests(&mut self) -> ServiceSamples {
        let (at, before) = std::mem::replace(&mut self.responses, (Instant::now(), ResponseCounts::new()));
        if self.routed.borrow().is_empty() {
            return ServiceSamples::new();
        }
        let counts = self.proxy.status(false).await.responses;
        for (service, entry) in self.failures.add(&before, &counts, crate::clock::wall()) {
            self.board.history().record(&service, entry);
        }
        let samples = request_rates(&before, &counts, at.elapsed());
        self.responses = (Instant::now(), counts);
        samples
    }

    /// Returns the usage of each task, and adds it to the sample of its service.
    async fn sample_tasks(&mut self, samples: &mut ServiceSamples) -> v1::NodeUsageResponse {
        let previous = std::mem::take(&mut self.cpu_times);
        let mut latest = v1::NodeUsageResponse::default();
        for posted in self.board.all() {
            if !matches!(posted.report.state, TaskState::Starting | TaskState::Running) {
                continue;
            }
            let Ok(stats) = self.runtime.stats(&posted.container).await else {
                continue;
            };
            let kills = u32::try_from(stats.oom_kills.unwrap_or_default()).unwrap_or(u32::MAX);
            if kills > posted.oom_kills {
                let cause = self.runtime.oom_cause(&posted.container);
                self.board
                    .count_oom_kills(&posted.task.id, &posted.container, kills, cause);
            }
            let cpu_time = stats.cpu.unwrap_or_default();
            let memory_bytes = stats.memory.unwrap_or_default();
            let cpus = previous
                .get(&posted.container)
                .map(|(at, before)| cpu_time.saturating_sub(*before).div_duration_f32(at.elapsed()));
            self.cpu_times
                .insert(posted.container, (Instant::now(), cpu_time));
            if let Some(cpus) = cpus {
                latest.tasks.insert(
                    posted.task.id.to_string(),
                    v1::ResourceUsage { cpus, memory_bytes },
                );
            }
            if !posted.task.own {
                let sample = samples.entry(posted.task.service.clone()).or_default();
                sample.cpus += cpus.unwrap_or_default();
                sample.memory_bytes += memory_bytes as f32;
            }
        }
        latest
    }
}

/// Returns the rates of the services that had requests. A count falls if the proxy restarts or a route is removed.
fn request_rates(before: &ResponseCounts, now: &ResponseCounts, elapsed: Duration) -> ServiceSamples {
    let rate = |now: u64, before: u64| now.saturating_sub(before) as f32 / elapsed.as_secs_f32();
    let samples = now.iter().filter_map(|(service, &(requests, errors))| {
        let (requests_before, errors_before) = before.get(service).copied().unwrap_or_default();
        let sample = UsageSample {
            requests_per_second: rate(requests, requests_before),
            errors_per_second: rate(errors, errors_before),
            ..UsageSample::default()
        };
        (requests > requests_before).then(|| (service.clone(), sample))
    });
    samples.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assigned;

    #[test]
    fn only_rising_counts_yield_rates() {
        let rates = |before, now| {
            let counts = |counts| BTreeMap::from([(assigned(1).service, counts)]);
            let sample = request_rates(&counts(before), &counts(now), STEP)
                .into_values()
                .next();
            sample.map(|sample| (sample.requests_per_second, sample.errors_per_second))
        };
        assert_eq!(rates((10, 1), (60, 6)), Some((10.0, 1.0)));
        assert_eq!(rates((60, 6), (60, 6)), None);
        assert_eq!(rates((60, 6), (3, 0)), None);
    }
}
