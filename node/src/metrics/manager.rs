//! Manager metrics: Raft leadership, log and disk, and the cluster's tasks and nodes by state.
//!
//! Every manager reports the same tasks and nodes, so a sum over managers counts them several times.

use super::page::{Page, count, number};
use shoal_core::model::{Cluster, NodeState, TaskState, WallTime};
use shoal_manager::driver::DriverHandle;
use std::collections::BTreeMap;

/// All task states, so that a state without tasks is reported as 0.
const TASK_STATES: [TaskState; 14] = [
    TaskState::New,
    TaskState::Pending,
    TaskState::Assigned,
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Complete,
    TaskState::Shutdown,
    TaskState::Failed,
    TaskState::Rejected,
    TaskState::Remove,
    TaskState::Orphaned,
];

pub(super) fn add(page: &mut Page, handle: &DriverHandle) {
    let leads = handle.leader().borrow().established;
    let help = "Whether this manager leads the cluster";
    page.gauge("shoal_manager_leader", help, f64::from(u8::from(leads)));
    let help = "Raft term, which increases with every election";
    page.gauge("shoal_raft_term", help, number(handle.leader().borrow().term));
    let measures = handle.metrics();
    let help = "Index up to which the log is committed";
    page.gauge("shoal_raft_committed_index", help, number(measures.committed()));
    let view = handle.view();
    let help = "Index up to which the log is applied";
    page.gauge("shoal_raft_applied_index", help, number(view.index()));
    let help = "Entries of the log applied since this manager started";
    let applied = measures.applied_entries.get();
    page.counter("shoal_raft_applied_entries", help, number(applied));
    let help = "Duration of synchronised writes to the log";
    page.histogram("shoal_raft_disk_sync_seconds", help, &measures.disk_sync);
    add_leader_tasks(page, handle);

    let members = view.nodes().filter(|node| node.manager.is_some()).count();
    page.gauge("shoal_raft_members", "Managers of the cluster", count(members));
    page.gauge("shoal_services", "Services", count(view.service_count()));
    let states = [NodeState::Unknown, NodeState::Ready, NodeState::Down].map(node_state);
    let nodes = view.nodes().map(|node| node_state(node.status.state));
    page.gauges("shoal_nodes", "Nodes by state", count_by_state(&states, nodes));
    let states = TASK_STATES.map(TaskState::name);
    let tasks = view.tasks().map(|task| task.status.state.name());
    let help = "Tasks by state, including finished tasks kept as history";
    page.gauges("shoal_tasks", help, count_by_state(&states, tasks));
    super::volumes::add(page, &view);
    if let Some(cluster) = view.cluster() {
        add_backups(page, cluster);
    }
}

fn add_backups(page: &mut Page, cluster: &Cluster) {
    let flag = |value: bool| f64::from(u8::from(value));
    let help = "Whether the cluster is on hold after a restore";
    page.gauge("shoal_cluster_on_hold", help, flag(cluster.status.hold.is_some()));
    let status = &cluster.status.backup;
    if cluster.spec.backup.is_none() && status.last.is_none() {
        return;
    }
    let last = status.last.clone().unwrap_or_default();
    let seconds = number(u64::try_from(last.time.0 / 1_000_000_000).unwrap_or(0));
    let help = "Time of the cluster's newest backup in a store; 0 if there is none";
    page.gauge("shoal_cluster_backup_time_seconds", help, seconds);
    let help = "Size of the cluster's newest backup";
    page.gauge("shoal_cluster_backup_size_bytes", help, number(last.size));
    let help = "Failed backups of the cluster since the last success";
    page.gauge("shoal_cluster_backup_failures", help, f64::from(status.failures));
    let help = "Whether the cluster's scheduled backup is overdue";
    page.gauge("shoal_cluster_backup_late", help, flag(status.late));
    let help = "Whether a job on the cluster's backups has stopped making progress";
    page.gauge("shoal_cluster_backup_stalled", help, flag(status.stalled));
    let help = "Whether expired backups of the cluster could not be removed";
    page.gauge(
        "shoal_cluster_backup_retention_failed",
        help,
        flag(!status.retention_error.is_empty()),
    );
    let help = "Whether the last check of the cluster's backups failed";
    page.gauge(
        "shoal_cluster_backup_check_failed",
        help,
        flag(!status.check_error.is_empty()),
    );
    let help = "Warnings of the cluster's newest backup, such as images that it lacks";
    page.gauge(
        "shoal_cluster_backup_warnings",
        help,
        count(cluster.status.backup_warnings.len()),
    );
}

fn node_state(state: NodeState) -> &'static str {
    match state {
        NodeState::Unknown => "unknown",
        NodeState::Ready => "ready",
        NodeState::Down => "down",
    }
}

fn count_by_state(
    states: &[&'static str],
    found: impl Iterator<Item = &'static str>,
) -> Vec<(super::page::Labels, f64)> {
    let mut counts: BTreeMap<&str, usize> = states.iter().map(|state| (*state, 0)).collect();
    for state in found {
        *counts.entry(state).or_default() += 1;
    }
    let label = |state: &str| vec![("state", state.to_owned())];
    counts
        .into_iter()
        .map(|(state, number)| (label(state), count(number)))
        .collect()
}

fn add_leader_tasks(page: &mut Page, handle: &DriverHandle) {
    let tasks = handle.metrics().tasks();
    let labelled = || {
        tasks
            .iter()
            .map(|(name, it)| (vec![("task", (*name).to_owned())], it))
    };
    let seconds = |time: WallTime| number(u64::try_from(time.0 / 1_000_000_000).unwrap_or(0));
    let help = "Restarts of the leader's background tasks after a panic";
    let panics = labelled().map(|(labels, it)| (labels, number(it.panics)));
    page.counters("shoal_manager_task_panics", help, panics);
    let help = "When a background task of the leader last finished a round without an error";
    let times = labelled().filter_map(|(labels, it)| Some((labels, seconds(it.last_success?))));
    page.gauges("shoal_manager_task_last_success_timestamp_seconds", help, times);
    let help = "When a background task of the leader last had an error";
    let times = labelled().filter_map(|(labels, it)| Some((labels, seconds(it.last_error?))));
    page.gauges("shoal_manager_task_last_error_timestamp_seconds", help, times);
}
