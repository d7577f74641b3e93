//! Renders the resource usage of containers as rows of `stats`.
//!
//! Computed as in `docker stats`: one fully used CPU is 100%.

use super::short_id;
use crate::{
    output::{Column, Format, ListArgs, Listing},
    units::{human_size, memory_size},
};
use anyhow::Result;
use shoal_api::v1::{BlockStats, ContainerStats, CpuStats, MemoryStats};
use std::collections::BTreeMap;

/// The readings by container ID.
pub(crate) type Readings = BTreeMap<String, ContainerStats>;

const COLUMNS: &[Column] = &[
    Column::new("ID", "CONTAINER ID"),
    Column::new("Name", "NAME"),
    Column::new("CPUPerc", "CPU %"),
    Column::new("MemUsage", "MEM USAGE / LIMIT"),
    Column::new("MemPerc", "MEM %"),
    Column::new("NetIO", "NET I/O"),
    Column::new("BlockIO", "BLOCK I/O"),
    Column::new("PIDs", "PIDS"),
    Column::hidden("Container", "CONTAINER"),
];

pub(crate) fn listing(
    now: &Readings,
    before: &Readings,
    no_trunc: bool,
    format: Option<&Format>,
) -> Result<String> {
    let mut listing = Listing::new(COLUMNS);
    let mut rows: Vec<_> = now.values().collect();
    rows.sort_by_key(|stats| &stats.name);
    for stats in rows {
        let memory = stats.memory.clone().unwrap_or_default();
        let id = short_id(&stats.id, no_trunc);
        listing.push(vec![
            id.as_str().into(),
            stats.name.as_str().into(),
            percent(cpu(stats, before.get(&stats.id))).into(),
            memory_text(&memory).into(),
            percent(ratio(memory.working_set_bytes, memory.limit_bytes)).into(),
            network(stats).into(),
            blocks(&stats.block_bytes).into(),
            stats.pids.to_string().into(),
            id.into(),
        ]);
    }
    listing.render(&ListArgs {
        format: format.cloned(),
        quiet: false,
    })
}

fn percent(part: f64) -> String {
    format!("{:.2}%", part * 100.0)
}

#[expect(clippy::cast_precision_loss, reason = "only two decimals are displayed")]
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

/// Returns the CPU usage since the previous reading, where 1.0 is one full CPU.
fn cpu(stats: &ContainerStats, before: Option<&ContainerStats>) -> f64 {
    let (Some(now), Some(before)) = (&stats.cpu, before.and_then(|before| before.cpu.as_ref())) else {
        return 0.0;
    };
    let since = |field: fn(&CpuStats) -> u64| field(now).saturating_sub(field(before));
    ratio(since(|cpu| cpu.total), since(|cpu| cpu.host)) * f64::from(now.host_cpus)
}

fn memory_text(memory: &MemoryStats) -> String {
    let used = memory.working_set_bytes;
    let limit = memory.limit_bytes;
    format!("{} / {}", memory_size(used), memory_size(limit))
}

fn network(stats: &ContainerStats) -> String {
    let received = stats
        .interfaces
        .iter()
        .map(|interface| interface.received_bytes)
        .sum();
    let sent = stats
        .interfaces
        .iter()
        .map(|interface| interface.sent_bytes)
        .sum();
    format!("{} / {}", human_size(received), human_size(sent))
}

fn blocks(counts: &[BlockStats]) -> String {
    let sum = |operation: &str| {
        let counts = counts.iter().filter(|count| count.operation == operation);
        human_size(counts.map(|count| count.value).sum())
    };
    format!("{} / {}", sum("read"), sum("write"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::v1::InterfaceStats;

    fn reading(total: u64, host: u64) -> Readings {
        let block = |operation: &str, value| BlockStats {
            operation: operation.to_owned(),
            value,
            ..BlockStats::default()
        };
        let stats = ContainerStats {
            id: "a".repeat(64),
            name: "web.1.x".to_owned(),
            running: true,
            cpu: Some(CpuStats {
                total,
                host,
                host_cpus: 2,
                ..CpuStats::default()
            }),
            memory: Some(MemoryStats {
                working_set_bytes: 1_597_440,
                limit_bytes: 64 << 20,
                ..MemoryStats::default()
            }),
            pids: 3,
            block_bytes: vec![block("read", 4096), block("write", 0), block("total", 4096)],
            interfaces: vec![InterfaceStats {
                received_bytes: 1200,
                ..InterfaceStats::default()
            }],
            ..ContainerStats::default()
        };
        [(stats.id.clone(), stats)].into()
    }

    #[test]
    fn row_matches_docker() {
        let format: Format =
            "{{.ID}} {{.Name}} {{.CPUPerc}} {{.MemUsage}} {{.MemPerc}} {{.NetIO}} {{.BlockIO}} {{.PIDs}}"
                .parse()
                .unwrap();
        let show = |now: &Readings, before: &Readings| listing(now, before, false, Some(&format)).unwrap();
        // Half of one CPU on a host with two.
        let before = reading(1_000, 10_000);
        let now = reading(251_000, 1_010_000);
        let rest = "1.523MiB / 64MiB 2.38% 1.2kB / 0B 4.1kB / 0B 3\n";
        assert_eq!(show(&now, &before), format!("aaaaaaaaaaaa web.1.x 50.00% {rest}"));
        assert_eq!(
            show(&now, &Readings::new()),
            format!("aaaaaaaaaaaa web.1.x 0.00% {rest}")
        );
    }
}
