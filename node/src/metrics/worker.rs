//! Worker metrics: containers, their resource usage, images and the node's network.
//!
//! Each running task has its own set of series, which disappears when the task stops.

use super::page::{Labels, Page, count, number};
use crate::roles::Roles;
use shoal_agent_runtime::{ContainerState, ContainerStatus, Runtime, Stats};
use shoal_overlay_net::NetStatus;
use std::collections::BTreeMap;

pub(super) async fn add(page: &mut Page, roles: &Roles) {
    let runtime = roles.runtime();
    match runtime.list().await {
        Ok(containers) => {
            add_containers(page, &containers);
            let usage = collect_usage(runtime, &containers).await;
            add_usage(page, &usage);
        }
        Err(error) => tracing::warn!(%error, "containers cannot be listed for metrics"),
    }
    match runtime.images().stored().await {
        Ok(stored) => {
            page.gauge("shoal_images", "Images on this node", count(stored.images));
            let help = "Total size in bytes of the images on this node, counting shared layers once";
            page.gauge("shoal_image_store_bytes", help, number(stored.bytes));
        }
        Err(error) => tracing::warn!(%error, "images cannot be listed for metrics"),
    }
    if let Some(network) = roles.network() {
        add_network(page, &network);
    }
}

fn add_containers(page: &mut Page, containers: &[ContainerStatus]) {
    let mut states = BTreeMap::from([("created", 0), ("running", 0), ("exited", 0)]);
    for container in containers {
        let state = match container.state {
            ContainerState::Created => "created",
            ContainerState::Running => "running",
            ContainerState::Exited(_) => "exited",
        };
        *states.entry(state).or_default() += 1;
    }
    let values = states
        .into_iter()
        .map(|(state, number)| (vec![("state", state.to_owned())], count(number)));
    page.gauges("shoal_containers", "Containers on this node by state", values);
}

/// Returns the resource usage of each running container.
async fn collect_usage(runtime: &Runtime, containers: &[ContainerStatus]) -> Vec<(Labels, Stats)> {
    let mut all = Vec::new();
    for container in containers {
        if container.state != ContainerState::Running {
            continue;
        }
        let label = |name: &str| container.labels.get(name).cloned().unwrap_or_default();
        let labels = vec![
            ("service", label("shoal.service.name")),
            ("slot", label("shoal.task.slot")),
            ("task", label("shoal.task.id")),
        ];
        // A container that has just exited has no stats.
        if let Ok(stats) = runtime.stats(&container.id).await {
            all.push((labels, stats));
        }
    }
    all
}

fn add_usage(page: &mut Page, usage: &[(Labels, Stats)]) {
    let each = |value: fn(&Stats) -> Option<f64>| {
        let values = usage.iter();
        values.filter_map(move |(labels, stats)| Some((labels.clone(), value(stats)?)))
    };
    page.counters(
        "shoal_task_cpu_seconds",
        "CPU time of a task's processes",
        each(|stats| Some(stats.cpu?.as_secs_f64())),
    );
    page.gauges(
        "shoal_task_memory_bytes",
        "Memory of a task without inactive file pages",
        each(|stats| stats.memory.map(number)),
    );
    page.gauges(
        "shoal_task_memory_limit_bytes",
        "Memory limit of a task that has one",
        each(|stats| stats.memory_limit.map(number)),
    );
    page.gauges(
        "shoal_task_pids",
        "Processes and threads of a task",
        each(|stats| stats.pids.map(number)),
    );
    page.counters(
        "shoal_task_oom_kills",
        "Processes of a task killed by the OOM killer",
        each(|stats| stats.oom_kills.map(number)),
    );
}

fn add_network(page: &mut Page, network: &NetStatus) {
    let help = "Other nodes that are unreachable through the tunnel";
    page.gauge(
        "shoal_tunnel_silent_nodes",
        help,
        count(network.unreachable.len()),
    );
    let help = "Other nodes whose path MTU is below the network's MTU";
    page.gauge("shoal_tunnel_narrow_nodes", help, count(network.path_mtus.len()));
    let help = "Published ports of this node that another process holds";
    page.gauge("shoal_ports_taken", help, count(network.ports_taken.len()));
    let help = "Problems with the network of this node's containers";
    page.gauge("shoal_network_problems", help, count(network.problems.len()));
    let help = "Times that a part of the network was repaired after an external change";
    page.counter("shoal_network_repairs", help, number(network.healed));
    let help = "Times that the node's whole network was compared with the desired state";
    page.counter("shoal_network_full_checks", help, number(network.full_checks));
}
