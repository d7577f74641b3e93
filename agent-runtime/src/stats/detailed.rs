//! Detailed resource usage of a container, as shown by `docker stats` and Docker's API.
//!
//! Counters are cumulative since the container started, so a rate needs two readings. Values that the kernel
//! or cgroup version does not provide are omitted.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::{CgroupDirs, Stats, StatsError, V1_UNLIMITED, read};
use crate::host::{CgroupLayout, CgroupVersion};

/// Columns of `/proc/stat` that Docker sums: user, nice, system, idle, iowait, irq and softirq.
const CPU_COLUMNS: usize = 7;
/// Length of a `USER_HZ` tick, which is independent of the kernel's internal tick rate.
const TICK_NANOS: u64 = 10_000_000;

/// A container's cumulative resource usage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetailedStats {
    /// Time of the reading.
    pub at: SystemTime,
    /// Whether the host uses cgroup v2, where `memory_stat` has different keys.
    pub is_cgroup_v2: bool,
    /// The summary values.
    pub basic: Stats,
    /// The user-mode part of `basic.cpu`.
    pub user_cpu: Option<Duration>,
    /// The kernel-mode part of `basic.cpu`.
    pub system_cpu: Option<Duration>,
    /// CPU time per CPU. Empty with cgroup v2.
    pub per_cpu: Vec<Duration>,
    /// CPU throttling counters.
    pub throttling: Throttling,
    /// Total CPU time of the host, including idle time.
    pub host_cpu: Duration,
    /// Number of online CPUs on the host.
    pub host_cpus: u32,
    /// Bytes in use, file pages included.
    pub memory_usage: Option<u64>,
    /// Peak memory usage in bytes.
    pub memory_peak: Option<u64>,
    /// Number of times that the memory limit was hit.
    pub memory_failures: Option<u64>,
    /// The contents of `memory.stat`.
    pub memory_stat: BTreeMap<String, u64>,
    /// Maximum number of processes and threads. `None` if unlimited.
    pub pids_limit: Option<u64>,
    /// Bytes read and written, per device.
    pub block_bytes: Vec<BlockCount>,
    /// Read and write operations, per device.
    pub block_operations: Vec<BlockCount>,
    /// Interfaces in the container's network namespace, except loopback. Empty on the host network.
    pub interfaces: Vec<Interface>,
}

/// CPU throttling counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttling {
    /// Number of periods in which the container was runnable.
    pub periods: u64,
    /// Number of periods in which it exhausted its quota.
    pub throttled_periods: u64,
    /// Total time spent throttled.
    pub throttled: Duration,
}

/// One block I/O counter of one device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockCount {
    /// The device's major number.
    pub major: u64,
    /// The device's minor number.
    pub minor: u64,
    /// The kernel's name for the operation in lowercase, such as `read` or `write`.
    pub operation: String,
    /// Bytes or operations.
    pub value: u64,
}

/// Traffic counters of a network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    /// The interface name in the container.
    pub name: String,
    /// Received: bytes, packets, errors, dropped.
    pub received: [u64; 4],
    /// Sent: bytes, packets, errors, dropped.
    pub sent: [u64; 4],
}

/// Reads the stats of `group`, and the network counters of `net_pid` if given. Blocks for about a
/// millisecond.
pub(crate) fn read_detailed(
    layout: &CgroupLayout,
    group: &Path,
    net_pid: Option<u32>,
) -> Result<DetailedStats, StatsError> {
    let basic = read(layout, group)?;
    let dirs = CgroupDirs { layout, group };
    let host = fs::read_to_string("/proc/stat").unwrap_or_default();
    let (host_cpu, host_cpus) = parse_host_cpu(&host);
    let net = net_pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/net/dev")).ok());
    let mut stats = DetailedStats {
        at: SystemTime::now(),
        is_cgroup_v2: layout.version == CgroupVersion::V2,
        basic,
        user_cpu: None,
        system_cpu: None,
        per_cpu: Vec::new(),
        throttling: Throttling::default(),
        host_cpu,
        host_cpus,
        memory_usage: None,
        memory_peak: None,
        memory_failures: None,
        memory_stat: parse_counters(dirs.read_file("memory", "memory.stat")?.as_deref()),
        // Contains `max`, which parses as `None`, if there is no limit.
        pids_limit: dirs.read_number("pids", "pids.max")?,
        block_bytes: Vec::new(),
        block_operations: Vec::new(),
        interfaces: parse_interfaces(net.as_deref().unwrap_or_default()),
    };
    match layout.version {
        CgroupVersion::V2 => add_v2(&mut stats, &dirs)?,
        CgroupVersion::V1 | CgroupVersion::Hybrid => add_v1(&mut stats, &dirs)?,
    }
    Ok(stats)
}

fn add_v1(stats: &mut DetailedStats, dirs: &CgroupDirs<'_>) -> Result<(), StatsError> {
    let cpu = parse_counters(dirs.read_file("cpu", "cpu.stat")?.as_deref());
    stats.throttling = throttling(&cpu, Duration::from_nanos(count(&cpu, "throttled_time")));
    let time = |name: &str| -> Result<_, StatsError> {
        Ok(dirs.read_number("cpuacct", name)?.map(Duration::from_nanos))
    };
    stats.user_cpu = time("cpuacct.usage_user")?;
    stats.system_cpu = time("cpuacct.usage_sys")?;
    let per_cpu_text = dirs.read_file("cpuacct", "cpuacct.usage_percpu")?;
    stats.per_cpu = per_cpu_text
        .unwrap_or_default()
        .split_ascii_whitespace()
        .filter_map(|time| time.parse().ok().map(Duration::from_nanos))
        .collect();
    stats.memory_usage = dirs.read_number("memory", "memory.usage_in_bytes")?;
    stats.memory_peak = dirs.read_number("memory", "memory.max_usage_in_bytes")?;
    stats.memory_failures = dirs.read_number("memory", "memory.failcnt")?;
    // Omit limits that mean "unlimited".
    stats
        .memory_stat
        .retain(|name, value| !name.starts_with("hierarchical_") || *value < V1_UNLIMITED);
    let blocks = |name: &str| -> Result<_, StatsError> {
        Ok(parse_blkio_v1(
            &dirs.read_file("blkio", name)?.unwrap_or_default(),
        ))
    };
    stats.block_bytes = blocks("blkio.throttle.io_service_bytes_recursive")?;
    stats.block_operations = blocks("blkio.throttle.io_serviced_recursive")?;
    Ok(())
}

fn add_v2(stats: &mut DetailedStats, dirs: &CgroupDirs<'_>) -> Result<(), StatsError> {
    let cpu = parse_counters(dirs.read_file("cpu", "cpu.stat")?.as_deref());
    let time = |name: &str| cpu.get(name).copied().map(Duration::from_micros);
    stats.throttling = throttling(&cpu, time("throttled_usec").unwrap_or_default());
    stats.user_cpu = time("user_usec");
    stats.system_cpu = time("system_usec");
    stats.memory_usage = dirs.read_number("memory", "memory.current")?;
    stats.memory_peak = dirs.read_number("memory", "memory.peak")?;
    let events = parse_counters(dirs.read_file("memory", "memory.events")?.as_deref());
    stats.memory_failures = events.get("max").copied();
    let io = dirs.read_file("io", "io.stat")?.unwrap_or_default();
    stats.block_bytes = parse_io_stat_v2(&io, [("rbytes", "read"), ("wbytes", "write")]);
    stats.block_operations = parse_io_stat_v2(&io, [("rios", "read"), ("wios", "write")]);
    Ok(())
}

fn throttling(cpu: &BTreeMap<String, u64>, throttled: Duration) -> Throttling {
    Throttling {
        periods: count(cpu, "nr_periods"),
        throttled_periods: count(cpu, "nr_throttled"),
        throttled,
    }
}

fn count(counters: &BTreeMap<String, u64>, name: &str) -> u64 {
    counters.get(name).copied().unwrap_or(0)
}

/// Parses `key VALUE` lines.
fn parse_counters(text: Option<&str>) -> BTreeMap<String, u64> {
    let lines = text.unwrap_or_default().lines();
    let pairs = lines.filter_map(|line| {
        let (name, value) = line.split_once(' ')?;
        Some((name.to_owned(), value.trim().parse().ok()?))
    });
    pairs.collect()
}

/// Parses lines such as `8:0 Read 4096`, skipping the total.
fn parse_blkio_v1(text: &str) -> Vec<BlockCount> {
    let counts = text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let (major, minor) = words.next()?.split_once(':')?;
        Some(BlockCount {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
            operation: words.next()?.to_ascii_lowercase(),
            value: words.next()?.parse().ok()?,
        })
    });
    counts.collect()
}

/// Parses lines such as `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`.
fn parse_io_stat_v2(text: &str, keys: [(&str, &str); 2]) -> Vec<BlockCount> {
    let counts = text.lines().filter_map(|line| {
        let (device, numbers) = line.split_once(' ')?;
        let (major, minor) = device.split_once(':')?;
        let major = major.parse().ok()?;
        let minor = minor.parse().ok()?;
        let numbers: BTreeMap<&str, &str> = numbers
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
            .collect();
        let device_counts = keys.into_iter().filter_map(move |(key, operation)| {
            Some(BlockCount {
                major,
                minor,
                operation: operation.to_owned(),
                value: numbers.get(key)?.parse().ok()?,
            })
        });
        Some(device_counts)
    });
    counts.flatten().collect()
}

/// Returns the total CPU time and the number of CPUs from `/proc/stat`.
fn parse_host_cpu(text: &str) -> (Duration, u32) {
    let mut ticks = 0_u64;
    let mut cpus = 0;
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        match words.next() {
            Some("cpu") => {
                let times = words.take(CPU_COLUMNS);
                ticks = times.filter_map(|time| time.parse::<u64>().ok()).sum();
            }
            Some(name) if name.starts_with("cpu") => cpus += 1,
            Some(_) | None => {}
        }
    }
    (Duration::from_nanos(ticks.saturating_mul(TICK_NANOS)), cpus)
}

/// Parses `/proc/<pid>/net/dev`: two header lines, then 8 receive and 8 transmit counters per interface.
fn parse_interfaces(text: &str) -> Vec<Interface> {
    let parsed = text.lines().skip(2).filter_map(|line| {
        let (name, numbers) = line.split_once(':')?;
        let numbers: Vec<u64> = numbers
            .split_ascii_whitespace()
            .filter_map(|number| number.parse().ok())
            .collect();
        Some(Interface {
            name: name.trim().to_owned(),
            received: numbers.get(..4)?.try_into().ok()?,
            sent: numbers.get(8..12)?.try_into().ok()?,
        })
    });
    parsed.filter(|interface| interface.name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::tests::host;

    fn block(operation: &str, value: u64) -> BlockCount {
        BlockCount {
            major: 8,
            minor: 16,
            operation: operation.to_owned(),
            value,
        }
    }

    #[test]
    fn reads_v1() {
        let blocks = "8:16 Read 4096\n8:16 Write 8192\n8:16 Total 12288\nTotal 12288\n";
        let files = [
            (
                "cpu/cpu.stat",
                "nr_periods 10\nnr_throttled 3\nthrottled_time 5000\n",
            ),
            ("cpuacct/cpuacct.usage_user", "700\n"),
            ("cpuacct/cpuacct.usage_sys", "300\n"),
            ("cpuacct/cpuacct.usage_percpu", "400 600 \n"),
            ("memory/memory.usage_in_bytes", "1000\n"),
            ("memory/memory.max_usage_in_bytes", "2000\n"),
            ("memory/memory.failcnt", "4\n"),
            (
                "memory/memory.stat",
                "cache 5\nhierarchical_memory_limit 9223372036854771712\n",
            ),
            ("pids/pids.max", "100\n"),
            ("blkio/blkio.throttle.io_service_bytes_recursive", blocks),
        ];
        let hierarchies = ["cpu", "cpuacct", "memory", "pids", "blkio"];
        let host = host(CgroupVersion::V1, &hierarchies, &files);
        let stats = read_detailed(&host.layout, Path::new("/g"), Some(std::process::id())).unwrap();
        let throttling = Throttling {
            periods: 10,
            throttled_periods: 3,
            throttled: Duration::from_micros(5),
        };
        assert_eq!(stats.throttling, throttling);
        let times = [700, 300, 400, 600].map(Duration::from_nanos);
        assert_eq!(
            (stats.user_cpu, stats.system_cpu),
            (Some(times[0]), Some(times[1]))
        );
        assert_eq!(stats.per_cpu, times[2..]);
        let memory = (stats.memory_usage, stats.memory_peak, stats.memory_failures);
        assert_eq!(memory, (Some(1000), Some(2000), Some(4)));
        assert_eq!(stats.memory_stat, [("cache".to_owned(), 5)].into());
        assert_eq!(stats.pids_limit, Some(100));
        let counts = [block("read", 4096), block("write", 8192), block("total", 12288)];
        assert_eq!(stats.block_bytes, counts);
        assert!(stats.host_cpu > Duration::ZERO && stats.host_cpus > 0);
    }

    #[test]
    fn reads_v2() {
        let controllers = "cpu,io,memory,pids";
        let files = [
            (
                "cpu.stat",
                "usage_usec 9\nuser_usec 7\nsystem_usec 2\nnr_periods 1\n",
            ),
            ("memory.current", "1000\n"),
            ("memory.peak", "2000\n"),
            ("memory.events", "low 0\nmax 4\n"),
            ("memory.stat", "anon 5\n"),
            ("pids.max", "max\n"),
            ("io.stat", "8:16 rbytes=4096 wbytes=8192 rios=1 wios=2 dbytes=0\n"),
        ];
        let files = files.map(|(name, text)| (format!("{controllers}/{name}"), text));
        let files: Vec<(&str, &str)> = files.iter().map(|(name, text)| (name.as_str(), *text)).collect();
        let host = host(CgroupVersion::V2, &[controllers], &files);
        let stats = read_detailed(&host.layout, Path::new("/g"), None).unwrap();
        assert_eq!(stats.user_cpu, Some(Duration::from_micros(7)));
        assert_eq!(stats.throttling.periods, 1);
        let memory = (stats.memory_usage, stats.memory_peak, stats.memory_failures);
        assert_eq!(memory, (Some(1000), Some(2000), Some(4)));
        assert_eq!((stats.pids_limit, stats.interfaces.len()), (None, 0));
        assert_eq!(stats.block_bytes, [block("read", 4096), block("write", 8192)]);
        assert_eq!(stats.block_operations, [block("read", 1), block("write", 2)]);
    }

    #[test]
    fn parses_interfaces_and_host_cpu() {
        let text = "Inter-|   Receive      |  Transmit\n face |bytes    packets errs\n\
                    \x20   lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n\
                    \x20 eth0: 100 5 1 2 0 0 0 0 200 6 3 4 0 0 0 0\n cut: 1 2\n";
        let expect = Interface {
            name: "eth0".to_owned(),
            received: [100, 5, 1, 2],
            sent: [200, 6, 3, 4],
        };
        assert_eq!(parse_interfaces(text), [expect]);
        let text = "cpu  10 0 5 80 1 2 2 50 0 0\ncpu0 1\ncpu1 2\nintr 5\n";
        assert_eq!(parse_host_cpu(text), (Duration::from_secs(1), 2));
    }
}
