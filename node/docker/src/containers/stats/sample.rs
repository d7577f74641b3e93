//! The JSON of one sample of a container's resource usage.
//!
//! Clients compute rates themselves, so each sample includes the previous one. Typed clients require every
//! counter that Docker reports, and tell cgroup v1 from v2 by the keys that are present.

use crate::time::rfc3339;
use serde_json::{Map, Value, json};
use shoal_api::v1::{BlockStats, ContainerStats, CpuStats, MemoryStats};

/// The counters of cgroup v1 that Docker always reports, each also with the prefix `total_`.
const V1_COUNTERS: &str = "active_anon active_file cache dirty inactive_anon inactive_file mapped_file pgfault \
    pgmajfault pgpgin pgpgout rss rss_huge unevictable writeback";

/// The limits of cgroup v1, which the worker omits if they are unlimited.
const V1_LIMITS: [&str; 2] = ["hierarchical_memory_limit", "hierarchical_memsw_limit"];

/// The kernel's value for an unlimited cgroup v1, with pages of 4 KiB.
const V1_UNLIMITED: u64 = 0x7fff_ffff_ffff_f000;

/// The counters of cgroup v2 that Docker always reports. One that the kernel lacks is zero.
const V2_COUNTERS: &str = "active_anon active_file anon anon_thp file file_dirty file_mapped file_writeback \
    inactive_anon inactive_file kernel_stack pgactivate pgdeactivate pgfault pglazyfree pglazyfreed pgmajfault \
    pgrefill pgscan pgsteal shmem slab slab_reclaimable slab_unreclaimable sock thp_collapse_alloc \
    thp_fault_alloc unevictable workingset_activate workingset_nodereclaim workingset_refault";

/// Writes a sample. `now` is `None` for a stopped container.
pub(super) fn write(
    (id, name): (&str, &str),
    now: Option<&ContainerStats>,
    previous: Option<&ContainerStats>,
) -> Value {
    let previous = now.and(previous);
    let read_at = |stats: Option<&ContainerStats>| rfc3339(stats.map_or(0, |stats| stats.read_at));
    let cpu_of = |stats: Option<&ContainerStats>| cpu(stats.and_then(|stats| stats.cpu.as_ref()));
    let mut sample = json!({
        "read": read_at(now),
        "preread": read_at(previous),
        "pids_stats": now.map_or_else(|| json!({}), |now| json!({"current": now.pids, "limit": now.pids_limit})),
        "blkio_stats": {
            "io_service_bytes_recursive": now.map(|now| blocks(&now.block_bytes)),
            "io_serviced_recursive": now.map(|now| blocks(&now.block_operations)),
            "io_queue_recursive": null, "io_service_time_recursive": null, "io_wait_time_recursive": null,
            "io_merged_recursive": null, "io_time_recursive": null, "sectors_recursive": null,
        },
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": cpu_of(now),
        "precpu_stats": cpu_of(previous),
        "memory_stats": now.and_then(|now| now.memory.as_ref()).map_or_else(|| json!({}), memory),
        "name": format!("/{name}"),
        "id": id,
    });
    if let Some(now) = now.filter(|now| !now.interfaces.is_empty()) {
        sample["networks"] = networks(now).into();
    }
    sample
}

fn networks(now: &ContainerStats) -> Map<String, Value> {
    now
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
        .collect()
}

fn memory(memory: &MemoryStats) -> Value {
    let mut counters = memory.details.clone();
    let mut add_missing = |key: String, value: u64| {
        counters.entry(key).or_insert(value);
    };
    if memory.cgroup_v2 {
        for key in V2_COUNTERS.split(' ') {
            add_missing(key.to_owned(), 0);
        }
    } else {
        for key in V1_COUNTERS.split(' ') {
            add_missing(key.to_owned(), 0);
            add_missing(format!("total_{key}"), 0);
        }
        for key in V1_LIMITS {
            add_missing(key.to_owned(), V1_UNLIMITED);
        }
    }
    json!({
        "usage": memory.usage_bytes, "max_usage": memory.peak_bytes, "stats": counters, "failcnt": memory.failures,
        "limit": memory.limit_bytes,
    })
}

fn cpu(stats: Option<&CpuStats>) -> Value {
    let stats = stats.cloned().unwrap_or_default();
    let mut cpu = json!({
        "cpu_usage": {
            "total_usage": stats.total, "usage_in_kernelmode": stats.kernel, "usage_in_usermode": stats.user,
        },
        "system_cpu_usage": stats.host,
        "online_cpus": stats.host_cpus,
        "throttling_data": {
            "periods": stats.periods, "throttled_periods": stats.throttled_periods, "throttled_time": stats.throttled,
        },
    });
    // Clients take the length of this list if the key is present.
    if !stats.each.is_empty() {
        cpu["cpu_usage"]["percpu_usage"] = stats.each.into();
    }
    cpu
}

fn blocks(stats: &[BlockStats]) -> Value {
    let entry = |stats: &BlockStats| json!({"major": stats.major, "minor": stats.minor, "op": stats.operation, "value": stats.value});
    stats.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_docker_json::NEVER;

    fn reading(total: u64, read_at: i64) -> ContainerStats {
        ContainerStats {
            read_at,
            cpu: Some(CpuStats {
                total,
                host: 10 * total,
                ..CpuStats::default()
            }),
            ..ContainerStats::default()
        }
    }

    #[test]
    fn sample_includes_previous_one() {
        let older = reading(5, 1_000_000_000);
        let newer = reading(9, 2_000_000_000);
        let first = write(("c", "web"), Some(&older), None);
        assert_eq!(first["preread"], NEVER);
        assert_eq!(first["precpu_stats"]["cpu_usage"]["total_usage"], 0);
        let second = write(("c", "web"), Some(&newer), Some(&older));
        assert_eq!(second["precpu_stats"]["system_cpu_usage"], 50);
        assert_eq!(second["cpu_stats"]["cpu_usage"]["total_usage"], 9);
        assert_eq!(second["cpu_stats"]["cpu_usage"].get("percpu_usage"), None);
        assert_eq!(second.get("networks"), None);
    }

    #[test]
    fn stopped_container_has_no_counters() {
        let sample = write(("c", "web"), None, Some(&reading(5, 1_000_000_000)));
        assert_eq!(
            (&sample["memory_stats"], &sample["pids_stats"]),
            (&json!({}), &json!({}))
        );
        assert_eq!(
            (&sample["read"], &sample["preread"]),
            (&json!(NEVER), &json!(NEVER))
        );
    }

    #[test]
    fn memory_has_every_counter_of_its_cgroup_version() {
        let counters = |cgroup_v2, key: &str| {
            let stats = MemoryStats {
                cgroup_v2,
                details: [(key.to_owned(), 7)].into(),
                ..MemoryStats::default()
            };
            memory(&stats)["stats"].as_object().unwrap().clone()
        };
        let v1 = counters(false, "hierarchical_memsw_limit");
        assert_eq!(v1["hierarchical_memory_limit"], 9_223_372_036_854_771_712_u64);
        assert_eq!(v1["hierarchical_memsw_limit"], 7);
        assert_eq!((v1.len(), &v1["total_rss_huge"]), (32, &json!(0)));
        let v2 = counters(true, "anon");
        assert_eq!((&v2["anon"], &v2["workingset_refault"]), (&json!(7), &json!(0)));
        assert_eq!((v2.len(), v2.get("cache")), (31, None));
    }
}
