//! Renders the usage that nodes have sampled, for `stats --cluster` and `top`.

use super::{
    short_id,
    task::{Summary, name},
};
use crate::{
    output::{Column, Listing, one_line},
    units::memory_size,
};
use shoal_api::{usage::FINE, v1};
use shoal_core::model::TaskState;
use std::time::Duration;

/// The interval at which nodes take a sample.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(FINE.step_seconds as u64);

/// More missing nodes are only counted, so that the notice fits in a line.
const MAX_NAMED_NODES: usize = 5;

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Node", "NODE"),
    Column::new("CPUPerc", "CPU %"),
    Column::new("MemUsage", "MEM USAGE"),
];

/// Lists the tasks that have a process.
pub(crate) fn listing(mut tasks: Vec<Summary>, usage: &v1::GetUsageResponse, no_trunc: bool) -> Listing {
    tasks.retain(|it| matches!(it.task.status.state, TaskState::Starting | TaskState::Running));
    tasks.sort_by(|a, b| (&a.service_name, &a.task.slot).cmp(&(&b.service_name, &b.task.slot)));
    let mut listing = Listing::new(COLUMNS);
    for summary in tasks {
        let id = summary.task.id.as_str();
        let [cpu, memory] = cells(usage.tasks.get(id));
        listing.push(
            [
                short_id(id, no_trunc),
                name(&summary),
                summary.node_name,
                cpu,
                memory,
            ]
            .map(Into::into)
            .into(),
        );
    }
    listing
}

/// Formats CPU and memory. One fully used CPU is 100%.
pub(crate) fn cells(usage: Option<&v1::ResourceUsage>) -> [String; 2] {
    match usage {
        Some(usage) => [
            format!("{:.2}%", usage.cpus * 100.0),
            memory_size(usage.memory_bytes),
        ],
        None => ["-".to_owned(), "-".to_owned()],
    }
}

pub(crate) fn missing_notice(usage: &v1::GetUsageResponse) -> Option<String> {
    let named = usage.missing_nodes.chunks(MAX_NAMED_NODES).next()?;
    let rest = match usage.missing_nodes.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "No usage from {}{rest}: not responding, or an older version.",
        one_line(&named.join(", "))
    ))
}
