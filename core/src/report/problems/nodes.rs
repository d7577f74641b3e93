//! The problems of a node: being down, its conditions, and what it reports about its host.

use super::{Observations, Problem, Subject};
use crate::{
    model::{Availability, Node, NodeCondition, NodeProblem, NodeProblemKind, NodeState},
    store::StoreView,
};
use std::collections::BTreeSet;

pub(super) fn all(view: &StoreView, seen: &Observations<'_>) -> Vec<Problem> {
    // A node with a frozen disk can stop answering probes, for which its peers suspect a firewall.
    let frozen = view
        .nodes()
        .filter(|node| node.conditions().any(|it| it == NodeCondition::DiskFrozen));
    let addresses =
        BTreeSet::from_iter(frozen.filter_map(|it| Some(it.description.as_ref()?.address.as_str())));
    let is_effect = |problem: &Problem| {
        let mut words = problem
            .cause
            .split_whitespace()
            .map(|it| it.trim_end_matches([':', ',']));
        problem.kind == "node-problem" && words.any(|it| addresses.contains(it))
    };
    view.nodes()
        .flat_map(|node| of_node(node, seen))
        .filter(|it| !is_effect(it))
        .collect()
}

fn of_node(node: &Node, seen: &Observations<'_>) -> Vec<Problem> {
    let name = node.name();
    let subject = Subject::Node(name.to_owned());
    if node.status.state != NodeState::Ready {
        let is_in_maintenance = node.spec.availability == Availability::Drain && node.manager.is_none();
        let demote = node
            .manager
            .as_ref()
            .map(|_| format!("`shoal node demote {name}` and "))
            .unwrap_or_default();
        let step = format!(
            "start the machine and its shoald, or run {demote}`shoal node rm {name}` if it is gone for good"
        );
        return Vec::from_iter(
            (!is_in_maintenance).then(|| subject.has("node-down", &node.status.message, step)),
        );
    }
    let kind = |problem: &NodeProblem| {
        let condition = node.conditions().find(|it| it.problem(name).what == problem.what);
        condition.map_or(
            if problem.kind() == Some(NodeProblemKind::UnpublishedPort) {
                "port-taken"
            } else {
                "node-problem"
            },
            |it| it.name(),
        )
    };
    let reported = node
        .description
        .iter()
        .flat_map(|it| &it.problems)
        .filter(|problem| problem.kind() != Some(NodeProblemKind::DistantPeer));
    let mut problems = Vec::from_iter(reported.map(|it| subject.has(kind(it), &it.what, &it.remedy)));
    for condition in seen.conditions.get(&node.id).into_iter().flatten() {
        if problems.iter().all(|it| it.kind != condition.name()) {
            let NodeProblem { what, remedy, .. } = condition.problem(name);
            problems.push(subject.has(condition.name(), what, remedy));
        }
    }
    if node
        .manager
        .as_ref()
        .is_some_and(|it| seen.silent_managers.contains(&it.raft_id))
    {
        let step = format!("run `shoal cluster info` on {name}");
        problems.push(subject.has(
            "manager-unreachable",
            "the leader gets no response from its manager",
            step,
        ));
    }
    problems
}
