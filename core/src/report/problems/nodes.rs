//! The problems of a node: being down, its conditions, and what it reports about its host.

use super::{Observations, Problem, Subject};
use crate::{
    model::{Availability, Node, NodeCondition, NodeId, NodeProblem, NodeProblemKind, NodeState, PathFault},
    plan::upgrade,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

pub(super) fn all(view: &StoreView, seen: &Observations<'_>) -> Vec<Problem> {
    let peers = by_address(view);
    let mut problems = Vec::new();
    for node in view.nodes() {
        let own = of_node(node, seen, &peers)
            .into_iter()
            .filter(|problem| is_confirmed(node, problem, &peers));
        problems.extend(own.map(|problem| with_culprit(view, node, problem)));
    }
    problems
}

/// Returns the nodes that are not ready, and those that have probably just failed.
pub(in crate::report) fn silent_nodes(view: &StoreView) -> BTreeSet<&NodeId> {
    let peers = by_address(view);
    let mut silent = BTreeSet::new();
    for node in view.nodes() {
        if node.status.state == NodeState::Ready {
            let reports = node.description.iter().flat_map(|described| &described.problems);
            let suspected = reports.filter_map(|report| {
                let peer = peers.get(&report.peer?)?;
                suspects(node, report, peer).then_some(&peer.id)
            });
            silent.extend(suspected);
        } else {
            silent.insert(&node.id);
        }
    }
    silent
}

/// Returns the nodes by their addresses. A ready node displaces one that had its address before.
fn by_address(view: &StoreView) -> BTreeMap<IpAddr, &Node> {
    let mut nodes = Vec::from_iter(view.nodes().map(AsRef::as_ref));
    nodes.sort_by_key(|node: &&Node| node.status.state == NodeState::Ready);
    nodes
        .into_iter()
        .filter_map(|node| Some((address(node)?, node)))
        .collect()
}

/// Returns whether the report shows that the peer has probably failed. A peer behind a firewall would report the same fault.
fn suspects(node: &Node, report: &NodeProblem, peer: &Node) -> bool {
    report.peer_may_be_dead && !misses(peer, node)
}

/// Adds the service that fills a disk to that problem.
fn with_culprit(view: &StoreView, node: &Node, problem: Problem) -> Problem {
    let service = node
        .description
        .as_ref()
        .and_then(|own| view.service(own.filling_service.as_ref()?));
    match service {
        Some(service) if problem.kind == NodeCondition::DiskFull.name() => Problem {
            cause: format!(
                "{}; the service {} has written much of it",
                problem.cause, service.spec.name
            ),
            next_step: format!(
                "stop or correct that service, which stays on this node, or {}",
                problem.next_step
            ),
            ..problem
        },
        _ => problem,
    }
}

fn address(node: &Node) -> Option<IpAddr> {
    node.description.as_ref()?.address.parse().ok()
}

/// Returns whether `node` reports that its packets do not reach `peer`.
fn misses(node: &Node, peer: &Node) -> bool {
    let fault = node
        .description
        .as_ref()
        .zip(address(peer))
        .and_then(|(own, peer)| own.paths.get(&peer));
    node.status.state == NodeState::Ready && fault == Some(&PathFault::Blocked)
}

/// Returns false for a dead data path that no peer confirms. A peer behind a firewall reports the same fault, while a dead
/// peer reports nothing.
fn is_confirmed(node: &Node, problem: &Problem, peers: &BTreeMap<IpAddr, &Node>) -> bool {
    problem.kind != NodeCondition::DataPathDead.name()
        || node.status.avoided
        || peers.values().any(|peer| misses(peer, node))
}

/// Converts a problem that the node reports, unless it is about a peer that has a problem of its own.
fn of_report(node: &Node, report: &NodeProblem, peers: &BTreeMap<IpAddr, &Node>) -> Option<Problem> {
    let subject = Subject::Node(node.name().to_owned());
    let kind = match report.condition {
        Some(condition) => condition.name(),
        None if report.kind == Some(NodeProblemKind::UnpublishedPort) => "port-taken",
        None => "node-problem",
    };
    if let Some(peer) = report.peer.and_then(|address| peers.get(&address)) {
        // A peer with a frozen disk can stop answering probes.
        if peer.status.state != NodeState::Ready
            || peer.conditions().any(|kind| kind == NodeCondition::DiskFrozen)
        {
            return None;
        }
        if suspects(node, report, peer) {
            let cause = format!(
                "the node {} does not respond to it, and has probably just failed",
                peer.name()
            );
            return Some(subject.has(kind, cause, "see `shoal node ls`"));
        }
    }
    Some(subject.has(kind, &report.what, &report.remedy))
}

fn of_node(node: &Node, seen: &Observations<'_>, peers: &BTreeMap<IpAddr, &Node>) -> Vec<Problem> {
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
            "start the machine and its shoald, check its network to the managers, or run {demote}`shoal node rm {name}` if it is gone for good"
        );
        let release = node
            .description
            .as_ref()
            .map(|description| upgrade::check_release("it", description.model_version));
        let step = match release {
            Some(Err(refusal)) => refusal.message,
            Some(Ok(())) | None => step,
        };
        return Vec::from_iter(
            (!is_in_maintenance).then(|| subject.has("node-down", &node.status.message, step)),
        );
    }
    let reported = node
        .description
        .iter()
        .flat_map(|it| &it.problems)
        .filter(|problem| !problem.kind.is_some_and(NodeProblemKind::is_remark));
    let mut problems = Vec::from_iter(reported.filter_map(|report| of_report(node, report, peers)));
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
