//! Finds the limits of a service that a node cannot enforce, because it lacks their cgroup controller.

use crate::model::{Node, NodeProblem, NodeProblemKind, ServiceSpec};

/// Returns the first of the `nodes` that ignores some of the service's limits, with its reports joined into one.
pub(crate) fn first_ignored<'a>(
    spec: &ServiceSpec,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<(&'a Node, NodeProblem)> {
    let limits = &spec.task.container.limits;
    let needs = [
        (limits.memory.is_some(), NodeProblemKind::NoMemoryLimits),
        (limits.cpu.is_some(), NodeProblemKind::NoCpuLimits),
        (limits.pids > Some(0), NodeProblemKind::NoProcessLimits),
    ];
    needs.iter().find(|(is_set, _)| *is_set)?;
    let is_needed = |problem: &&NodeProblem| problem.kind.is_some_and(|kind| needs.contains(&(true, kind)));
    nodes.into_iter().find_map(|node| {
        let reports = node.description.as_ref()?.problems.iter().filter(is_needed);
        let joined = reports.cloned().reduce(|first, next| NodeProblem {
            what: format!("{}, and {}", first.what, next.what),
            remedy: format!("{}; {}", first.remedy, next.remedy),
            ..first
        });
        Some((node, joined?))
    })
}
