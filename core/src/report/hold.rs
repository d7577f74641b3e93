//! Compares the state of a restored cluster with the tasks that its nodes run, to show what resuming it will do.
//!
//! While a cluster is on hold, the planner changes no task and the workers receive no assignments.

use crate::{
    model::{
        Node, NodeId, NodeState, RestartCondition, Service, Slot, Task, TaskId, TaskState, container_id,
    },
    plan::orchestrator::{global, tasks::is_live},
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// A task as its node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTask {
    pub id: TaskId,
    pub service_name: String,
    pub slot: Slot,
    /// The id of the standalone container that the task belongs to.
    pub standalone: Option<String>,
    pub has_ended: bool,
}

/// The tasks of each node that is connected to the restored cluster.
pub type NodeTasks = BTreeMap<NodeId, Vec<NodeTask>>;

/// The effects of resuming a cluster. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    pub ending: Vec<Difference>,
    pub starting: Vec<Difference>,
    /// The nodes that have not rejoined.
    pub absent: Vec<Difference>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    /// The name of a task, container or node.
    pub name: String,
    pub detail: String,
}

impl NodeTask {
    /// Returns whether the task is running although the restored state does not have it.
    pub fn is_surplus(&self, view: &StoreView) -> bool {
        !self.has_ended && view.task(&self.id).is_none()
    }
}

/// Returns the effects of resuming the cluster now.
pub fn differences(view: &StoreView, reported: &NodeTasks) -> Differences {
    let ending = reported.iter().flat_map(|(node, tasks)| {
        let ending = tasks.iter().filter_map(|task| ending(view, node, task));
        // A standalone container has one task for each time that it was started.
        ending.collect::<BTreeSet<_>>()
    });
    let starting = view.tasks().filter_map(|task| starting(view, task, reported));
    let global = view.services().filter(|service| global::is_global(service));
    let new_slots = global.flat_map(|service| new_global_tasks(view, service, reported));
    let absent = view.nodes().filter(|node| !reported.contains_key(&node.id));
    Differences {
        ending: sorted(ending),
        starting: sorted(starting.chain(new_slots)),
        absent: sorted(absent.map(|node| absent_node(view, node))),
    }
}

fn sorted(differences: impl Iterator<Item = Difference>) -> Vec<Difference> {
    let mut differences: Vec<_> = differences.collect();
    differences.sort();
    differences
}

fn ending(view: &StoreView, node: &NodeId, task: &NodeTask) -> Option<Difference> {
    let hostname = hostname(view, node);
    let Some(container) = &task.standalone else {
        return task.is_surplus(view).then(|| Difference {
            name: task_name(&task.service_name, &task.slot),
            detail: format!("runs on {hostname}, and is newer than the backup"),
        });
    };
    let mut containers = view.containers_of_node(node);
    let known = containers.find(|service| container_id(&service.id) == *container);
    let detail = match known.filter(|service| view.tasks_of_service(&service.id).next().is_some()) {
        None => format!("is newer than the backup, and is REMOVED from {hostname} with its files"),
        Some(_) if task.is_surplus(view) => format!("was started on {hostname} after the backup"),
        Some(_) => return None,
    };
    Some(Difference {
        name: format!("container {}", task.service_name),
        detail,
    })
}

fn starting(view: &StoreView, task: &Task, reported: &NodeTasks) -> Option<Difference> {
    if !is_live(task) {
        return None;
    }
    let service = view.service(&task.service)?;
    let name = match service.spec.own {
        Some(_) => format!("container {}", service.spec.name),
        None => task_name(&service.spec.name, &task.slot),
    };
    let Some(node) = task.node.as_ref() else {
        let detail = "has no node yet".to_owned();
        return Some(Difference { name, detail });
    };
    let hostname = hostname(view, node);
    let detail = match reported.get(node) {
        Some(tasks) if tasks.iter().any(|it| it.id == task.id && !it.has_ended) => return None,
        _ if task.status.state.is_terminal() && !will_restart(service, task) => return None,
        Some(_) => format!("no longer runs on {hostname}, and restarts as the backup describes it"),
        None if service.spec.own.is_some() || global::is_global(service) => return None,
        None => match data_on(service, &task.slot, node) {
            Some(volumes) => format!("needs {volumes} from {hostname}, which has not rejoined"),
            None => format!("moves from {hostname}, which has not rejoined"),
        },
    };
    Some(Difference { name, detail })
}

/// Returns whether the restart policy replaces a task that has ended.
fn will_restart(service: &Service, task: &Task) -> bool {
    let has_failed = task.status.state != TaskState::Complete;
    match service.spec.task.restart.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => has_failed,
        RestartCondition::Any => has_failed || !service.spec.mode.is_job(),
    }
}

/// Returns the names of the replica's volumes and directories that are on the node.
fn data_on(service: &Service, slot: &Slot, node: &NodeId) -> Option<String> {
    let Slot::Replica(number) = slot else {
        return None;
    };
    let data = service
        .volume_nodes
        .get(number)
        .filter(|data| data.node == *node)?;
    Some(Vec::from_iter(data.volumes.iter().cloned()).join(", "))
}

/// Returns the tasks that a global service gets on the nodes where it has never had one.
fn new_global_tasks(view: &StoreView, service: &Service, reported: &NodeTasks) -> Vec<Difference> {
    let is_new = |node: &&NodeId| {
        let slot = Slot::Node((*node).clone());
        global::is_eligible(view, service, node) && view.tasks_of_slot(&service.id, &slot).next().is_none()
    };
    let nodes = reported.keys().filter(is_new);
    let tasks = nodes.map(|node| Difference {
        name: service.spec.name.clone(),
        detail: format!("starts on {}", hostname(view, node)),
    });
    tasks.collect()
}

fn absent_node(view: &StoreView, node: &Node) -> Difference {
    let state = match node.status.state {
        NodeState::Down => "down",
        NodeState::Unknown | NodeState::Ready => "not responding",
    };
    let tasks = view.tasks_on_node(&node.id);
    let count = tasks
        .filter(|task| is_live(task) && !task.status.state.is_terminal())
        .count();
    Difference {
        name: hostname(view, &node.id),
        detail: format!("node {}, {state}; tasks in the backup: {count}", node.id),
    }
}

fn task_name(service: &str, slot: &Slot) -> String {
    match slot {
        Slot::Replica(number) => format!("{service}.{number}"),
        Slot::Node(_) => service.to_owned(),
    }
}

fn hostname(view: &StoreView, node: &NodeId) -> String {
    let described = view.node(node).and_then(|node| node.description.as_ref());
    described.map_or_else(|| node.to_string(), |described| described.hostname.clone())
}
