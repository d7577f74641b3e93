//! Checks by brute force that a stack waits for a node only if it has no valid placement.
//!
//! The search is independent of the scheduler. It puts all replicas of a service on one node, which the operator's services
//! allow, and considers constraints, data, `near`, `apart` and shared namespaces.

use super::{anonymous_home, has_current_copy, volume_of};
use shoal_core::{
    model::{DesiredState, Node, Service, Stack, TaskState, WaitOwner, constraint},
    store::StoreView,
};
use std::sync::Arc;

/// Fails if a task of the stack needs a user's action to get a node, although the stack could be placed.
pub(crate) fn check(view: &StoreView, stack: &Stack) -> Result<(), String> {
    let services = view.services_of_stack(&stack.id);
    let services: Vec<_> = services
        .filter(|it| !it.spec.mode.is_global() && it.spec.mode.replicas() != Some(0))
        .collect();
    let mut tasks = services
        .iter()
        .flat_map(|service| view.tasks_of_service(&service.id));
    let blocked = tasks.find(|task| {
        task.desired <= DesiredState::Running
            && task.status.state == TaskState::Pending
            && task
                .wait
                .as_ref()
                .is_some_and(|wait| wait.code.owner() == WaitOwner::User)
    });
    let Some((task, nodes)) = blocked.and_then(|task| Some((task, search(view, &services, Vec::new())?)))
    else {
        return Ok(());
    };
    let placed = services.iter().zip(nodes);
    let placed: Vec<_> = placed
        .map(|(service, node)| format!("{} on {}", service.spec.name, node.name()))
        .collect();
    let name = view.service(&task.service).map(|service| &service.spec.name);
    Err(format!(
        "{name:?} waits although {placed:?} is valid: {:?}",
        task.wait
    ))
}

/// Extends the nodes of the first services to a valid placement of all.
fn search<'a>(
    view: &'a StoreView,
    services: &[&Arc<Service>],
    nodes: Vec<&'a Node>,
) -> Option<Vec<&'a Node>> {
    let Some(service) = services.get(nodes.len()) else {
        return Some(nodes);
    };
    let candidates = view
        .nodes()
        .filter(|node| node.is_active() && accepts(view, service, node));
    candidates.into_iter().find_map(|node| {
        let mut placed = services.iter().zip(&nodes);
        let fits = placed.all(|(other, there)| {
            allows((service, node), (other, there)) && allows((other, there), (service, node))
        });
        fits.then(|| search(view, services, [&nodes[..], &[node]].concat()))?
    })
}

fn accepts(view: &StoreView, service: &Service, node: &Node) -> bool {
    // If a node was cut off before it reported a new volume, there are two, and the user must choose.
    let has_data = volume_of(&service.spec.task).is_none_or(|name| {
        let mut others = view.nodes().filter(|other| other.id != node.id);
        !others.any(|other| has_current_copy(view, other, name))
    });
    let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
    // Only a user can start a stopped service, and until then no node is near it.
    let near = service.spec.automation.affinity.near.iter();
    let mut needed = near
        .map(String::as_str)
        .chain(service.spec.task.container.shares_with());
    let lacks_neighbour =
        needed.any(|name| view.service_by_name(name).is_some_and(|other| other.is_stopped()));
    let is_home = anonymous_home(view, service).is_none_or(|home| home.id == node.id);
    has_data && is_home && !lacks_neighbour && constraints.iter().all(|it| it.matches(node))
}

/// Returns whether the rules of the first service allow the node of the second.
fn allows((service, here): (&Service, &Node), (other, there): (&Service, &Node)) -> bool {
    let rules = &service.spec.automation.affinity;
    let name = &other.spec.name;
    let volume = volume_of(&service.spec.task);
    let zone = |node: &Node| {
        node.description
            .as_ref()
            .and_then(|it| it.engine_labels.get("zone").cloned())
    };
    let is_near = rules
        .by
        .as_ref()
        .map_or(here.id == there.id, |_| zone(here) == zone(there));
    let is_tied = service.spec.task.container.shares_with() == Some(name)
        || (volume.is_some() && volume == volume_of(&other.spec.task));
    (!is_tied || here.id == there.id) && !if is_near { &rules.apart } else { &rules.near }.contains(name)
}
