//! Tasks that share the network, PID or IPC namespace of another service's task.
//!
//! Such a task waits until a task of the other service runs, is placed on that task's node, and is replaced
//! when that task's container stops or is about to. A task that shares the network namespace has no addresses
//! of its own. If it has data, the scheduler brings the other service to that data's node.

use super::{
    drain,
    tasks::{TaskNode, is_live, task_node},
};
use crate::{
    data::volumes::{self, owners::has_prefix},
    model::{
        Availability, NodeId, RestartCondition, Service, Slot, StandaloneSpec, Task, TaskId, TaskState,
        Timestamp, Wait, WaitCause, WaitCode, reason_texts::SCALED_TO_ZERO, service_of_container,
        task_of_container,
    },
    plan::{draft::Draft, waiting},
    store::{StoreView, user_scope::stack_name},
};
use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

/// Returns the name of the service whose namespaces the task shares.
fn target_service<'a>(view: &'a StoreView, task: &Task) -> Option<&'a str> {
    let revision = view.revision(&task.revision_key())?;
    revision.task.container.shares_with()
}

fn has_private_users(view: &StoreView, task: &Task) -> bool {
    view.revision(&task.revision_key())
        .is_some_and(|revision| revision.task.container.has_private_users())
}

/// Resolves the name in a sharer's spec to a service, and to one of its tasks if the name is a task's
/// container id. For a standalone sharer, the containers of its node take precedence over services.
pub(crate) fn target<'a>(
    view: &'a StoreView,
    sharer: Option<&StandaloneSpec>,
    name: &str,
) -> Option<(&'a Arc<Service>, Option<TaskId>)> {
    let on_node = sharer.and_then(|StandaloneSpec { node, .. }| {
        let by_id = service_of_container(name).and_then(|id| view.service(&id));
        let by_id = by_id.filter(|other| other.spec.own.as_ref().is_some_and(|other| other.node == *node));
        if let Some(container) = by_id.or_else(|| view.container_by_name(node, name)) {
            return Some((container, None));
        }
        let (id, _, _) = task_of_container(name)?;
        let task = view.task(&id).filter(|task| task.node.as_ref() == Some(node))?;
        Some((view.service(&task.service)?, Some(id)))
    });
    // A worker's own container must never follow a service or reach into its tasks.
    let is_node_scoped = sharer.is_some_and(|sharer| sharer.node_scoped);
    let found = on_node.or_else(|| Some((view.service_by_name(name)?, None)));
    found.filter(|(other, _)| !is_node_scoped || other.spec.own.is_some())
}

/// Returns the services whose namespaces this one shares, directly or through others. The last one determines its node.
pub(crate) fn chain<'a>(view: &'a StoreView, service: &Service) -> Vec<&'a Arc<Service>> {
    if service.spec.own.is_some() {
        return Vec::new();
    }
    let mut chain: Vec<&Arc<Service>> = Vec::new();
    let mut next = service.spec.task.container.shares_with();
    while let Some(other) = next.and_then(|name| view.service_by_name(name))
        && chain.iter().all(|known| known.id != other.id)
    {
        chain.push(other);
        next = other.spec.task.container.shares_with();
    }
    chain
}

/// Returns the service that must run on the node of this one's data, because this one shares its namespaces.
pub(crate) fn data_anchor<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Arc<Service>> {
    let anchor = chain(view, service).pop()?;
    (!service.spec.mode.is_global() && volumes::has_data(view, &service.id, &service.spec.task.container))
        .then_some(anchor)
}

/// Returns the services of the same stack whose `data_anchor` is this service.
pub(crate) fn data_followers<'a>(view: &'a StoreView, service: &Service) -> Vec<&'a Arc<Service>> {
    let others = service
        .stack
        .iter()
        .flat_map(|stack| view.services_of_stack(stack));
    others
        .filter(|other| data_anchor(view, other).is_some_and(|anchor| anchor.id == service.id))
        .collect()
}

/// Returns the nodes that have the task's data.
fn data_nodes(view: &StoreView, task: &Task) -> Vec<NodeId> {
    let has_data = view
        .service(&task.service)
        .is_some_and(|it| data_anchor(view, it).is_some());
    let locations = has_data.then(|| volumes::locations(view, task));
    locations.into_iter().flatten().map(|it| it.node).collect()
}

/// Returns the task's container if others can currently join its namespaces.
pub(crate) fn joinable_container(task: &Task) -> Option<&str> {
    let runs = is_live(task) && task.status.state == TaskState::Running;
    if runs {
        task.status.container.as_deref()
    } else {
        None
    }
}

/// Returns the tasks whose namespaces `sharer` can join, with their nodes and containers. `service` is the
/// name in the sharer's spec.
fn candidates<'a>(
    view: &'a StoreView,
    service: &str,
    sharer: &Task,
) -> impl Iterator<Item = (&'a Arc<Task>, &'a NodeId, &'a str)> {
    let standalone = view
        .service(&sharer.service)
        .and_then(|sharer| sharer.spec.own.as_ref());
    // Once service `b_c` of stack `a` is removed, service `c` of stack `a_b` can take its name.
    let stack = view
        .service(&sharer.service)
        .and_then(|sharer| sharer.stack.as_ref());
    let is_in_stack = has_prefix(service, stack_name(view, stack));
    let found =
        target(view, standalone, service).filter(|(other, _)| !is_in_stack || other.stack.as_ref() == stack);
    let (service, only) = found.unzip();
    let is_private = has_private_users(view, sharer);
    let only = only.flatten();
    let is_standalone = service.is_some_and(|service| service.spec.own.is_some());
    let tasks = service
        .into_iter()
        .flat_map(|service| view.tasks_of_service(&service.id))
        .filter(move |task| only.as_ref().is_none_or(|id| *id == task.id))
        // The specs agree, but one service may be further in its update than the other.
        .filter(move |task| has_private_users(view, task) == is_private);
    tasks.filter_map(move |task| {
        let stays = match task_node(view, task) {
            TaskNode::Up(node) => is_standalone || node.spec.availability != Availability::Drain,
            TaskNode::Down(_) | TaskNode::Gone => false,
        };
        if !stays {
            return None;
        }
        let container = joinable_container(task)?;
        Some((task, task.node.as_ref()?, container))
    })
}

/// Returns whether the task is waiting for a container to share namespaces with, and must not be scheduled
/// yet.
pub(crate) fn awaits_shared_container(task: &Task) -> bool {
    let code = task.wait.as_ref().map(|wait| wait.code);
    task.status.state == TaskState::New && code == Some(WaitCode::Dependency)
}

/// Chooses the task whose namespaces `task` joins: one on the node with its data, one that no other replica has joined, and
/// the one in the same slot. Returns `None` if none runs, or if a better one is about to.
fn choose<'a>(view: &'a StoreView, service: &str, task: &Task) -> Option<(&'a NodeId, &'a str)> {
    let fits = |node: &NodeId| match &task.slot {
        Slot::Replica(_) => true,
        Slot::Node(slot_node) => slot_node == node,
    };
    let siblings = view
        .tasks_of_service(&task.service)
        .filter(|it| is_live(it) && it.slot != task.slot);
    let taken: BTreeSet<_> = siblings
        .filter_map(|it| it.network_container.as_deref())
        .collect();
    let homes = data_nodes(view, task);
    // A sidecar in a canary would be missing from a replica. A user's container may name any task.
    let is_standalone = view
        .service(&task.service)
        .is_some_and(|it| it.spec.own.is_some());
    let running = candidates(view, service, task)
        .filter(|(other, node, _)| fits(node) && (!other.slot.is_canary() || is_standalone));
    let (chosen, node, container) = running.min_by_key(|(other, node, container)| {
        let rank = (
            !homes.contains(node),
            taken.contains(container),
            other.slot != task.slot,
        );
        (rank, &other.slot, Reverse(other.sequence))
    })?;
    let mut starting = view.tasks_of_service(&chosen.service).filter(|it| {
        is_live(it) && it.status.state < TaskState::Running && it.slot != chosen.slot && !it.slot.is_canary()
    });
    let is_better = |other: &Arc<Task>| {
        let is_partner = other.slot == task.slot && !other.is_unassigned() && !homes.contains(node);
        is_partner || taken.contains(container)
    };
    (matches!(task.slot, Slot::Node(_)) || !starting.any(is_better)).then_some((node, container))
}

/// Assigns a new task the node and container whose namespaces it shares, or records that it is waiting for one.
pub(crate) fn assign_shared_container(draft: &Draft<'_>, task: &mut Task) {
    let view = draft.view();
    let Some(service) = target_service(view, task) else {
        return;
    };
    if let Some((node, container)) = choose(view, service, task) {
        task.node = Some(node.clone());
        task.network_container = Some(container.to_owned());
        task.wait = Some(waiting::wait(task, WaitCode::Unscheduled, "", draft.now));
    } else {
        let other = view.service_by_name(service).filter(|it| it.spec.own.is_none());
        let is_asleep = other.is_some_and(|it| it.spec.mode.replicas() == Some(0));
        let detail = format!(
            "waits for {service} to run{}, whose {} it shares{}",
            if matches!(task.slot, Slot::Node(_)) {
                " on this node"
            } else {
                ""
            },
            namespace_name(view, task),
            if is_asleep { SCALED_TO_ZERO } else { "" }
        );
        task.wait = Some(Wait {
            cause: is_asleep.then_some(WaitCause::ScaledToZero),
            ..waiting::wait(task, WaitCode::Dependency, detail, draft.now)
        });
    }
}

/// Returns the name of the shared namespace, for messages.
fn namespace_name(view: &StoreView, task: &Task) -> &'static str {
    let revision = view.revision(&task.revision_key());
    let container = revision.map(|revision| &revision.task.container);
    match container {
        Some(container) if container.network_service.is_some() => "network",
        Some(container) if container.pid_service.is_some() => "processes",
        Some(_) | None => "IPC",
    }
}

/// Returns whether the container whose namespaces the task shares has stopped or is stopping, or whether the task should
/// join another: one on the node with its data, or one that has no replica of its service.
pub(crate) fn has_lost_shared_container(view: &StoreView, task: &Task) -> bool {
    let Some(container) = task.network_container.as_deref() else {
        return false;
    };
    let mut all = target_service(view, task)
        .into_iter()
        .flat_map(|service| candidates(view, service, task));
    let has_better = || {
        let homes = data_nodes(view, task);
        let better = target_service(view, task).and_then(|service| choose(view, service, task));
        task.node.as_ref().is_some_and(|node| !homes.contains(node))
            && better.is_some_and(|(node, _)| homes.contains(node))
    };
    all.all(|(_, _, joinable)| joinable != container)
        || (task.is_unassigned() && has_better())
        || is_redundant(view, task)
}

/// Returns whether an earlier replica has joined the same container, while a replica of the other service has none.
fn is_redundant(view: &StoreView, task: &Task) -> bool {
    let siblings = || view.tasks_of_service(&task.service).filter(|it| is_live(it));
    let is_replaceable = view.revision(&task.revision_key()).is_some_and(|it| {
        it.task.restart.condition == RestartCondition::Any
            && !volumes::has_data(view, &task.service, &it.task.container)
    });
    if !is_replaceable
        || !view
            .service(&task.service)
            .is_some_and(|it| drain::is_movable(it))
        || !siblings().any(|it| it.slot < task.slot && it.network_container == task.network_container)
    {
        return false;
    }
    let taken = BTreeSet::from_iter(siblings().filter_map(|it| it.network_container.as_deref()));
    let better = target_service(view, task).and_then(|service| choose(view, service, task));
    better.is_some_and(|(_, container)| !taken.contains(container))
}

/// Returns how many replicas of a service are incomplete, because a sidecar of the same stack is still starting in them.
pub(crate) fn starting_sidecars(view: &StoreView, service: &Service, now: Timestamp) -> usize {
    let others = service
        .stack
        .iter()
        .flat_map(|stack| view.services_of_stack(stack));
    // A sidecar that waits for its dependencies may be waiting for this service's update.
    let sidecars = others.filter(|it| {
        it.spec.task.container.shares_with() == Some(&service.spec.name) && !it.awaits_dependencies
    });
    let starting = sidecars
        .flat_map(|it| view.tasks_of_service(&it.id))
        .filter(|task| {
            is_live(task)
                && task.status.state < TaskState::Running
                && drain::awaited_until(task, now).is_some()
        });
    BTreeSet::from_iter(starting.filter_map(|task| task.network_container.as_ref())).len()
}
