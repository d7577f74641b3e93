//! Decides whether a task may create data on a node, or would then start empty while its data is elsewhere.

use super::{backups, has, holds, identity, names, noun, remote, unclaimed, usage};
use crate::{
    data::{host_paths, mirror::placement::wait_reason},
    model::{ContainerSpec, Node, Service, Slot, Task, TaskSpec},
    request::{
        advice::Advice,
        rejection::{Rejection, RejectionCode},
    },
    store::StoreView,
};

/// Describes why the task must not be assigned to the node, if it would not get its data there.
pub(crate) fn obstacle(view: &StoreView, task: &Task, node: &Node) -> Option<String> {
    let service = view.service(&task.service).filter(|it| it.spec.own.is_none())?;
    let spec = &view.revision(&task.revision_key())?.task;
    if let Some(reason) = wait_reason(view, &spec.container, Some(&node.id)) {
        return Some(reason);
    }
    let names = names(view, (&service.id, &task.slot), Some(&node.id), spec);
    let elsewhere = names.iter().find_map(|name| match task.slot {
        Slot::Replica(_) => meant_copy(view, service, &task.slot, spec, node, name)
            .map(|other| left_behind(view, name, node, other)),
        Slot::Node(_) => not_recovered(view, (service, &task.slot), node, name),
    });
    elsewhere.or_else(|| remote::obstacle(view, (service, &task.slot), Some(node), spec))
}

/// Rejects a standalone container that would create a second volume beside a service's.
pub(crate) fn check_container(view: &StoreView, spec: &ContainerSpec, node: &Node) -> Result<(), Rejection> {
    if let Some(reason) = wait_reason(view, spec, Some(&node.id)) {
        return Err(
            Rejection::new(RejectionCode::Conflict, reason).with_hint("use `shoal service run`, or --node")
        );
    }
    for name in super::raw_volume_names(spec).filter(|name| !has(view, node, name)) {
        if remote::is_remote(view, name)
            && remote::plain_volumes(spec).any(|plain| plain == name)
            && !remote::is_on(view, node, name)
        {
            return Err(Rejection::new(
                RejectionCode::Conflict,
                remote::describe_absence(node, name),
            ));
        }
        let serves_replica = |other: &Node| {
            identity::record(other, name).is_some_and(|it| it.writers.values().any(|number| *number > 0))
                || usage::users_on(view, &other.id)
                    .iter()
                    .any(|user| host_paths::is_movable(user.service) && user.volumes.contains(name))
        };
        if let Some(other) = view
            .nodes()
            .find(|other| has(view, other, name) && serves_replica(other))
        {
            let here = node.name();
            let there = other.name();
            let message =
                format!("volume {name} is on node {there}, and a container on {here} would get an empty one");
            return Err(Rejection::new(RejectionCode::Conflict, message).with_hint(format!(
                "run the container with `--node {there}`, or create a separate volume with `shoal volume --node \
                 {here} create {name}`"
            )));
        }
    }
    Ok(())
}

/// Returns whether the slot has mounted the node's current copy of the data writable.
pub(super) fn has_written(
    view: &StoreView,
    (service, slot): (&Service, &Slot),
    node: &Node,
    name: &str,
) -> bool {
    let number = identity::record(node, name).and_then(|record| record.writers.get(&service.spec.name));
    number == Some(&identity::writer_number(slot)) && has(view, node, name)
}

/// Returns the node on which the same replica of another service of the stack has the data, if this one may run there.
fn shared_node<'a>(view: &'a StoreView, (service, slot): (&Service, &Slot), name: &str) -> Option<&'a Node> {
    let Slot::Replica(number) = slot else { return None };
    let others = view
        .services_of_stack(service.stack.as_ref()?)
        .filter(|it| it.id != service.id);
    let mut records = others.filter_map(|other| other.volume_nodes.get(number));
    records.find_map(|record| {
        let node = view.node(&record.node)?;
        let is_there = record.volumes.iter().any(|it| it == name) && has(view, node, name);
        (is_there && super::is_allowed(node, &service.spec.task)).then_some(node.as_ref())
    })
}

/// Returns the node whose copy of the data the replica is meant to get, if it would get an empty one on `node`.
pub(crate) fn meant_copy<'a>(
    view: &'a StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
    node: &Node,
    name: &String,
) -> Option<&'a Node> {
    if super::may_have(view, node, name) {
        return None;
    }
    let found = view
        .nodes()
        .find(|other| unclaimed::could_mean(view, service, slot, spec, other, name));
    found
        .map(AsRef::as_ref)
        .or_else(|| shared_node(view, (service, slot), name))
}

/// Describes data of a replica that is on another node than the rest of its data.
fn left_behind(view: &StoreView, name: &str, node: &Node, other: &Node) -> String {
    let kind = noun(name);
    let here = node.name();
    let there = other.name();
    let advice = Advice::MoveVolume {
        name,
        from: other,
        to: Some(node),
    }
    .plan(view);
    let first = advice
        .map(|command| format!("move it ({command}), or "))
        .unwrap_or_default();
    format!(
        "{kind} {name} is on node {there}, but the task's other data is on node {here}: {first}mount another {kind} to start \
         with an empty one"
    )
}

/// Describes a lost node's data of a global service that `node` may be meant to take over, because it has that
/// node's host name or because the data can be restored.
fn not_recovered(view: &StoreView, owner: (&Service, &Slot), node: &Node, name: &str) -> Option<String> {
    let kind = noun(name);
    if holds::is_stale(view, node, name) {
        return Some(format!("an outdated copy of {kind} {name} is being set aside"));
    }
    if has(view, node, name) && !holds::is_stray(view, node, name) {
        return None;
    }
    let has_backup = |lost: &Node| {
        let replica = view
            .cluster_volume(name)
            .and_then(|volume| volume.replica_on(&lost.id));
        replica.is_some_and(|(_, replica)| replica.backup.last.is_some())
            || backups::policies(view)
                .get(&lost.id)
                .is_some_and(|it| it.contains_key(name))
    };
    let lost = view.nodes().find(|lost| {
        holds::is_lost(view, &lost.id)
            && has_written(view, owner, lost, name)
            && super::successor(view, lost, name).is_none()
            && (lost.name() == node.name() || has_backup(lost))
    });
    let Some(lost) = lost else {
        return holds::describe_loss(view, view.cluster_volume(name)?);
    };
    let host = lost.name();
    let id = &lost.id;
    Some(format!(
        "{kind} {name} is on node {host}, which is not reachable: bring it back, restore its backup (shoal volume \
         recover {host}), or remove that node (shoal node rm {id}) to start with an empty {kind}"
    ))
}
