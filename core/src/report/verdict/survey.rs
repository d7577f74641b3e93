//! The replicas of one service at one moment, and the facts about the cluster that bear on all services.

use super::replica::{Replica, ReplicaState};
use crate::{
    model::{Mode, Node, NodeId, NodeProblem, NodeState, PortMode, Service, Slot, Task, Timestamp},
    plan::{
        canary,
        orchestrator::{
            global,
            tasks::{is_live, is_stopping},
        },
    },
    report::{
        explain,
        problems::{self, Problem, Subject},
    },
    routing::routes::{self, ProxyProblem},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The state of the cluster, with the conclusions that are drawn once for all services.
#[derive(Debug)]
pub struct Surroundings<'a> {
    pub(super) view: &'a StoreView,
    pub(super) now: Timestamp,
    /// The nodes that are not ready, or that their peers take for failed.
    silent: BTreeSet<&'a NodeId>,
    taken_ports: Vec<(&'a Node, &'a NodeProblem)>,
    route_problems: Vec<Problem>,
}

impl<'a> Surroundings<'a> {
    /// `proxies` has the problems that each node's proxy reports, which only the leader knows.
    pub fn new(view: &'a StoreView, proxies: &BTreeMap<NodeId, Vec<ProxyProblem>>, now: Timestamp) -> Self {
        let ready = view.nodes().filter(|node| node.status.state == NodeState::Ready);
        let reports = ready.flat_map(|node| {
            let problems = node.description.iter().flat_map(|described| &described.problems);
            problems.map(move |problem| (&**node, problem))
        });
        Self {
            view,
            now,
            silent: problems::silent_nodes(view),
            taken_ports: reports.filter(|(_, problem)| problem.port.is_some()).collect(),
            route_problems: problems::of_routes(view, proxies),
        }
    }

    /// Returns the task's node if that does not respond, so that the task's status may be out of date.
    pub(super) fn silent_node(&self, task: &Task) -> Option<&'a Arc<Node>> {
        self.view
            .node(task.node.as_ref().filter(|id| self.silent.contains(id))?)
    }

    /// Describes an ingress port of the service that some node cannot bind.
    pub(super) fn taken_port(&self, service: &Service) -> Option<String> {
        self.taken_ports.iter().find_map(|(node, problem)| {
            let mut ports = service
                .endpoint
                .ports
                .iter()
                .filter(|port| port.mode == PortMode::Ingress);
            let reason = ports.find_map(|port| problem.about_port(port))?;
            Some(format!("on node {}, {reason}; {}", node.name(), problem.remedy))
        })
    }

    /// Describes why the proxies cannot serve a route of the service.
    pub(super) fn route_problem(&self, service: &Service) -> Option<String> {
        if routes::of_service(service).is_empty() {
            return None;
        }
        self.route_problems
            .iter()
            .find_map(|problem| match &problem.subject {
                Subject::Service(name) => (*name == service.spec.name).then(|| problem.cause.clone()),
                Subject::Cluster => Some(problem.cause.clone()),
                subject => Some(format!("{subject}: {}", problem.cause)),
            })
    }
}

/// The replicas that a change of a service is about: its canaries until they are promoted, and otherwise all.
#[derive(Debug)]
pub(super) struct Survey<'a> {
    pub(super) service: &'a Service,
    pub(super) replicas: Vec<Replica>,
    pub(super) desired: usize,
    /// A task that is still stopping.
    pub(super) leaving: Option<&'a Arc<Task>>,
}

impl<'a> Survey<'a> {
    pub(super) fn of(around: &Surroundings<'a>, service: &'a Service) -> Self {
        let view = around.view;
        let has_canaries = service.unpromoted_canary().is_some();
        let slots = explain::by_slot(view, service).into_iter();
        let slots = slots.filter(|(slot, _)| !has_canaries || slot.is_canary());
        let mut replicas =
            Vec::from_iter(slots.filter_map(|(_, tasks)| Replica::of(view, service, tasks, around.now)));
        let desired = match service.spec.mode {
            _ if has_canaries => canary::count(service) as usize,
            Mode::Replicated { replicas }
            | Mode::ReplicatedJob {
                completions: replicas,
                ..
            } => replicas as usize,
            Mode::Global | Mode::GlobalJob => {
                let nodes = view
                    .nodes()
                    .filter(|node| global::is_eligible(view, service, &node.id));
                let mut slots = BTreeSet::from_iter(nodes.map(|node| Slot::Node(node.id.clone())));
                // A node that is drained or lost no longer counts.
                replicas.retain(|replica| {
                    let task = &replica.task;
                    let has_finished =
                        replica.state == ReplicaState::Finished && task.revision == service.revision;
                    is_live(task) || has_finished || slots.contains(&task.slot)
                });
                slots.extend(replicas.iter().map(|replica| replica.task.slot.clone()));
                slots.len()
            }
        };
        Self {
            service,
            replicas,
            desired,
            leaving: view
                .tasks_of_service(&service.id)
                .find(|task| is_stopping(view, task)),
        }
    }

    /// Returns the replicas of the current revision.
    pub(super) fn current(&self) -> impl Iterator<Item = &Replica> {
        self.replicas
            .iter()
            .filter(|replica| replica.task.revision == self.service.revision)
    }

    /// Returns whether the service has no task besides those of its desired replicas.
    pub(super) fn has_no_surplus(&self) -> bool {
        self.leaving.is_none()
            && self.replicas.len() <= self.desired
            && !self.replicas.iter().any(Replica::has_predecessor)
    }
}
