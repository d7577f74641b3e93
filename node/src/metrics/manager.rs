//! Manager metrics: Raft leadership, log and disk, and the cluster's tasks and nodes by state.
//!
//! Every manager reports the same tasks and nodes, so a sum over managers counts them several times.

use super::page::{Page, count, number};
use shoal_core::model::{NodeState, TaskState};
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
