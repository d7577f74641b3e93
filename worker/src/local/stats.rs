//! `stats`: streams the resource usage of this node's containers once a second.
//!
//! Called on the local socket and by managers. Usage is read only while a client is connected.

use super::{LocalService, target::Target};
use crate::clock;
use futures::{StreamExt, stream};
use shoal_agent_runtime::{BlockCount, DetailedStats, Interface};
use shoal_api::v1;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The same interval as Docker's.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of containers read concurrently. Each read opens about a dozen small files.
const READ_CONCURRENCY: usize = 8;

pub(super) type StatsStream = ReceiverStream<Result<v1::ContainerStatsResponse, Status>>;

/// The containers to report on.
enum Selection {
    Named(Vec<Target>),
    Running,
    All,
}

impl LocalService {
    pub(super) async fn read_stats(&self, request: v1::ContainerStatsRequest) -> Result<StatsStream, Status> {
        let mut named = Vec::new();
        for reference in &request.containers {
            named.push(self.resolve_target(reference).await?);
        }
        let selection = match (named.is_empty(), request.all) {
            (false, _) => Selection::Named(named),
            (true, false) => Selection::Running,
            (true, true) => Selection::All,
        };
        // Buffer only one sample, so that a slow client gets fewer samples rather than stale ones.
        let (responses, readings) = mpsc::channel(1);
        let service = self.clone();
        tokio::spawn(async move {
            let mut ticks = interval(SAMPLE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    _ = ticks.tick() => {}
                    () = responses.closed() => return,
                }
                let reading = service.sample(&selection).await;
                let is_last = match (&selection, &reading) {
                    (Selection::Named(_), Ok(reading)) => !reading.containers.iter().any(|one| one.running),
                    (_, reading) => reading.is_err(),
                };
                if responses.send(reading).await.is_err() || is_last {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(readings))
    }

    async fn sample(&self, selection: &Selection) -> Result<v1::ContainerStatsResponse, Status> {
        let targets = match selection {
            Selection::Named(targets) => targets.clone(),
            Selection::Running | Selection::All => self.targets().await?,
        };
        let chosen = targets
            .into_iter()
            .filter(|target| target.is_running || !matches!(selection, Selection::Running));
        let containers = stream::iter(chosen)
            .map(|target| self.container_stats(target))
            .buffered(READ_CONCURRENCY);
        Ok(v1::ContainerStatsResponse {
            containers: containers.collect().await,
        })
    }

    async fn container_stats(&self, target: Target) -> v1::ContainerStats {
        let empty = v1::ContainerStats {
            id: target.container.to_string(),
            name: target.full_name(),
            read_at: clock::wall().0,
            ..v1::ContainerStats::default()
        };
        let has_started = target.is_running;
        // A container that has exited in the meantime has no cgroup.
        match self.runtime.detailed_stats(&target.container).await {
            Ok(stats) if has_started => {
                let memory = self.runtime.facts().memory;
                stats_to_proto(stats, memory, empty)
            }
            Ok(_) | Err(_) => empty,
        }
    }
}

fn stats_to_proto(stats: DetailedStats, host_memory: u64, base: v1::ContainerStats) -> v1::ContainerStats {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let time = |time: Option<Duration>| time.map_or(0, nanos);
    let limit = stats
        .basic
        .memory_limit
        .map_or(host_memory, |limit| limit.min(host_memory));
    v1::ContainerStats {
        running: true,
        read_at: clock::to_wall(stats.at).0,
        cpu: Some(v1::CpuStats {
            total: time(stats.basic.cpu),
            user: time(stats.user_cpu),
            kernel: time(stats.system_cpu),
            host: nanos(stats.host_cpu),
            host_cpus: stats.host_cpus,
            periods: stats.throttling.periods,
            throttled_periods: stats.throttling.throttled_periods,
            throttled: nanos(stats.throttling.throttled),
            each: stats.per_cpu.into_iter().map(nanos).collect(),
        }),
        memory: Some(v1::MemoryStats {
            working_set_bytes: stats.basic.memory.unwrap_or(0),
            usage_bytes: stats.memory_usage.unwrap_or(0),
            peak_bytes: stats.memory_peak.unwrap_or(0),
            limit_bytes: limit,
            failures: stats.memory_failures.unwrap_or(0),
            details: stats.memory_stat,
            cgroup_v2: stats.is_cgroup_v2,
        }),
        pids: stats.basic.pids.unwrap_or(0),
        pids_limit: stats.pids_limit.unwrap_or(0),
        block_bytes: stats.block_bytes.into_iter().map(block).collect(),
        block_operations: stats.block_operations.into_iter().map(block).collect(),
        interfaces: stats.interfaces.into_iter().map(interface).collect(),
        ..base
    }
}

fn block(count: BlockCount) -> v1::BlockStats {
    v1::BlockStats {
        major: count.major,
        minor: count.minor,
        operation: count.operation,
        value: count.value,
    }
}

fn interface(interface: Interface) -> v1::InterfaceStats {
    let [
        received_bytes,
        received_packets,
        received_errors,
        received_dropped,
    ] = interface.received;
    let [sent_bytes, sent_packets, sent_errors, sent_dropped] = interface.sent;
    v1::InterfaceStats {
        name: interface.name,
        received_bytes,
        received_packets,
        received_errors,
        received_dropped,
        sent_bytes,
        sent_packets,
        sent_errors,
        sent_dropped,
    }
}
