//! A container's processes (`top`) and resource usage (`stats`).
//!
//! Clients compute rates themselves, so each sample includes the previous one.

use super::resolve::ResolvedContainer;
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json, json_lines},
    time::rfc3339,
};
use futures::{StreamExt, future::ready};
use serde_json::{Map, Value, json};
use shoal_api::v1::{self, BlockStats, ContainerStats, CpuStats};
use shoal_docker_json::NEVER;

pub(super) async fn top(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ResolvedContainer::get(&app, &request.name())
        .await?
        .running_task()?;
    let rpc = v1::ContainerTopRequest {
        container,
        ps_options: request
            .text("ps_args")
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
    };
    let response = app.shoald.local().container_top(rpc).await?.into_inner();
    let processes: Vec<_> = response
        .processes
        .into_iter()
        .map(|process| process.columns)
        .collect();
    Ok(json(&json!({"Titles": response.titles, "Processes": processes})))
}

pub(super) async fn stats(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let (id, name) = (resolved.id(), resolved.name());
    let Ok(task) = resolved.running_task() else {
        // For a stopped container, Docker returns one sample of zeros.
        return Ok(json(&sample_json((&id, &name), &ContainerStats::default(), None)));
    };
    let rpc = v1::ContainerStatsRequest {
        containers: vec![task],
        all: false,
    };
    let samples = app.shoald.local().container_stats(rpc).await?.into_inner();
    let mut previous = None;
    let values = samples.filter_map(move |samples| {
        let now = samples
            .ok()
            .and_then(|samples| samples.containers.into_iter().next());
        let value = now
            .as_ref()
            .map(|now| sample_json((&id, &name), now, previous.as_ref()));
        previous = now.or(previous.take());
        ready(value)
    });
    if request.flag_or("stream", true) {
        return Ok(json_lines(values));
    }
    // Rates need two samples, so skip the first unless `one-shot` is set.
    let skipped = usize::from(!request.flag("one-shot"));
    Ok(json_lines(values.skip(skipped).take(1)))
}

fn sample_json((id, name): (&str, &str), now: &ContainerStats, previous: Option<&ContainerStats>) -> Value {
    let memory = now.memory.clone().unwrap_or_default();
    let previous_cpu = previous.and_then(|previous| previous.cpu.clone());
    let networks: Map<String, Value> = now
        .interfaces
        .iter()
        .map(|link| {
            let counters = json!({
                "rx_bytes": link.received_bytes, "rx_packets": link.received_packets, "rx_errors": link.received_errors,
                "rx_dropped": link.received_dropped, "tx_bytes": link.sent_bytes, "tx_packets": link.sent_packets,
                "tx_errors": link.sent_errors, "tx_dropped": link.sent_dropped,
            });
            (link.name.clone(), counters)
        })
        .collect();
    let mut sample = json!({
        "read": rfc3339(now.read_at),
        "preread": previous.map_or_else(|| NEVER.to_owned(), |previous| rfc3339(previous.read_at)),
        "pids_stats": {"current": now.pids, "limit": now.pids_limit},
        "blkio_stats": {
            "io_service_bytes_recursive": blocks(&now.block_bytes), "io_serviced_recursive": blocks(&now.block_operations),
            "io_queue_recursive": null, "io_service_time_recursive": null, "io_wait_time_recursive": null,
            "io_merged_recursive": null, "io_time_recursive": null, "sectors_recursive": null,
        },
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": cpu(&now.cpu.clone().unwrap_or_default()),
        "precpu_stats": cpu(&previous_cpu.unwrap_or_default()),
        "memory_stats": {
            "usage": memory.usage_bytes, "max_usage": memory.peak_bytes, "stats": memory.details, "failcnt": memory.failures,
            "limit": memory.limit_bytes,
        },
        "name": format!("/{name}"),
        "id": id,
    });
    if !networks.is_empty() {
        sample["networks"] = networks.into();
    }
    sample
}

fn cpu(stats: &CpuStats) -> Value {
    json!({
        "cpu_usage": {
            "total_usage": stats.total, "percpu_usage": (!stats.each.is_empty()).then_some(&stats.each), "usage_in_kernelmode": stats.kernel,
            "usage_in_usermode": stats.user,
        },
        "system_cpu_usage": stats.host,
        "online_cpus": stats.host_cpus,
        "throttling_data": {
            "periods": stats.periods, "throttled_periods": stats.throttled_periods, "throttled_time": stats.throttled,
        },
    })
}

fn blocks(stats: &[BlockStats]) -> Value {
    let entry = |stats: &BlockStats| json!({"major": stats.major, "minor": stats.minor, "op": stats.operation, "value": stats.value});
    stats.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_includes_previous_one() {
        let stats = |total, read_at| ContainerStats {
            read_at,
            cpu: Some(CpuStats {
                total,
                host: 10 * total,
                ..CpuStats::default()
            }),
            ..ContainerStats::default()
        };
        let first = sample_json(("c", "web"), &stats(5, 1_000_000_000), None);
        assert_eq!(
            (
                &first["preread"],
                &first["precpu_stats"]["cpu_usage"]["total_usage"]
            ),
            (&json!(NEVER), &json!(0))
        );
        let second = sample_json(
            ("c", "web"),
            &stats(9, 2_000_000_000),
            Some(&stats(5, 1_000_000_000)),
        );
        assert_eq!(second["precpu_stats"]["system_cpu_usage"], 50);
        assert_eq!(second["cpu_stats"]["cpu_usage"]["total_usage"], 9);
        assert_eq!(second.get("networks"), None);
    }
}
