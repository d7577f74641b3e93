//! Finds the limits of a service that a node cannot enforce, because it lacks their cgroup controller.

use crate::model::{Node, NodeProblem, NodeProblemKind, ServiceSpec};

/// Returns the first of the `nodes` that ignores one of the service's limits, with its report.
pub(crate) fn first_ignored<'a>(
    spec: &ServiceSpec,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<(&'a Node, &'a NodeProblem)> {
    let limits = &spec.task.container.limits;
    let needs = [
        (limits.memory.is_some(), NodeProblemKind::NoMemoryLimits),
        (limits.cpu.is_some(), NodeProblemKind::NoCpuLimits),
        (limits.pids.is_some(), NodeProblemKind::NoProcessLimits),
    ];
    needs.iter().find(|(is_set, _)| *is_set)?;
    let is_needed = |problem: &&NodeProblem| problem.kind().is_some_and(|kind| needs.contains(&(true, kind)));
    nodes
        .into_iter()
        .find_map(|node| Some((node, node.description.as_ref()?.problems.iter().find(is_needed)?)))
}
