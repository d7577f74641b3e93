//! Finds the data of a replica that has no recorded location, as after `stack rm`, among the data with a matching
//! name.

use super::{
    DataLocation, creation::has_written, has, holds, identity, is_allowed, names, noun, owners::has_prefix,
    presence::is_unlisted, raw_names, successor, writers::writable_mounts,
};
use crate::{
    model::{DataName, Mode, MountSource, Node, NodeId, Service, Slot, Task, TaskSpec, VolumeNode},
    plan::orchestrator::tasks::is_live,
    store::StoreView,
};
use std::sync::Arc;

/// The evidence that a copy is the replica's data, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The constraints exclude the node, but no separate copy can be intended; see `needs_this_copy`.
    Excluded,
    /// Only the name matches.
    Empty,
    Filled,
    /// A service has written to it, or it was backed up, restored or moved.
    Used,
    /// The replica has written to it, but its constraints now exclude the node.
    WrittenElsewhere,
    Written,
}

/// Returns the copies with the strongest evidence.
///
/// Unless the replica has written there, nodes that fail the constraints are excluded, because services pinned to
/// different nodes often use the same name.
pub(super) fn locations(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<DataLocation> {
    let has_template = raw_names(&spec.container).any(|name| name.contains("{{"));
    let names_on = |node: Option<&NodeId>| names(view, (&service.id, slot), node, spec);
    let everywhere = names_on(None);
    let candidate = |node: &Arc<Node>| {
        let here = has_template.then(|| names_on(Some(&node.id)));
        let names = here.as_ref().unwrap_or(&everywhere).iter().rev();
        let found = names.filter_map(|name| Some((evidence(view, service, slot, spec, node, name)?, name)));
        let (evidence, name) = found.max_by_key(|(evidence, _)| *evidence)?;
        Some((evidence, DataLocation::at(node, name.clone())))
    };
    let candidates: Vec<_> = view.nodes().filter_map(candidate).collect();
    let strongest = candidates.iter().map(|(evidence, _)| *evidence).max();
    let best = candidates
        .into_iter()
        .filter(|(evidence, _)| Some(*evidence) == strongest);
    best.map(|(_, location)| location).collect()
}

/// Returns whether the replica may be meant to get the node's copy, so that an empty one must not take its place.
///
/// Further replicas create copies of their own, and so does a global service on each node.
pub(super) fn could_mean(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
    node: &Node,
    name: &String,
) -> bool {
    match evidence(view, service, slot, spec, node, name) {
        Some(Evidence::Written | Evidence::WrittenElsewhere | Evidence::Excluded) => true,
        Some(Evidence::Used | Evidence::Filled)
            if *slot == Slot::Replica(1) && DataName::parse(name).is_volume() =>
        {
            identity::record(node, name)
                .is_some_and(|record| record.writers.values().all(|number| *number > 0))
        }
        Some(Evidence::Used | Evidence::Filled | Evidence::Empty) | None => false,
    }
}

fn evidence(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
    node: &Node,
    name: &String,
) -> Option<Evidence> {
    // The node reports the volume in full once a task mounts it.
    if node
        .description
        .iter()
        .any(|description| is_unlisted(description, name))
    {
        return is_allowed(node, spec).then_some(Evidence::Used);
    }
    if !has(view, node, name) || successor(view, node, name).is_some() {
        return None;
    }
    match (
        has_written(view, (service, slot), node, name),
        is_allowed(node, spec),
    ) {
        (true, true) => Some(Evidence::Written),
        (true, false) => Some(Evidence::WrittenElsewhere),
        (false, false) => {
            needs_this_copy(view, service, slot, spec, node, name).then_some(Evidence::Excluded)
        }
        // An expanded template is specific to this replica, so only literal names can be taken by another.
        _ if raw_names(&spec.container).any(|raw| raw == name)
            && is_claimed(view, (service, slot), node, name) =>
        {
            None
        }
        _ if !DataName::parse(name).ties_to_node(view) => None,
        _ if !holds::is_stray(view, node, name) => Some(Evidence::Used),
        _ if identity::record(node, name).is_some_and(|it| !it.filled) => Some(Evidence::Empty),
        _ => Some(Evidence::Filled),
    }
}

/// Returns whether the same replica of another service has written to the volume, and this one continues its work:
/// because it only reads the volume, or because the volume is named after the writer's stack.
fn needs_this_copy(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
    node: &Node,
    name: &str,
) -> bool {
    let only_reads = writable_mounts(&spec.container).all(|(data, _)| data != name && !data.contains("{{"));
    let has_same_prefix = |writer: &str| {
        writer
            .split_once('_')
            .is_some_and(|(stack, _)| has_prefix(name, stack))
    };
    let is_sibling = |writer: &str| {
        view.service_by_name(writer).is_some_and(|other| {
            other.stack == service.stack && raw_names(&other.spec.task.container).any(|raw| raw == name)
        })
    };
    let mut writers = identity::record(node, name)
        .into_iter()
        .flat_map(|record| &record.writers);
    DataName::parse(name).is_volume()
        && writers.any(|(writer, number)| {
            // `sharing` decides between the services of a stack that still share the volume.
            Slot::Replica(*number) == *slot && !is_sibling(writer) && (only_reads || has_same_prefix(writer))
        })
}

/// Describes the choice that a user must make if several of `locations` could be the data that the replica writes to.
pub(super) fn ambiguity(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    locations: &[DataLocation],
) -> Option<String> {
    let name = &locations.get(1)?.volume;
    let is_only_writer = replica_count(service) <= 1
        && service.spec.task.container.mounts.iter().any(|mount| {
            !mount.read_only
                && matches!(&mount.source, MountSource::Volume { name: Some(it), .. } if it == name)
        });
    let is_rival = |node: &&Arc<Node>| {
        identity::record(node, name).is_some_and(|record| {
            let is_unused = record.writers.keys().all(|it| view.service_by_name(it).is_none());
            has_written(view, (service, slot), node, name) || (record.filled && is_unused && is_only_writer)
        })
    };
    let rivals = locations
        .iter()
        .filter_map(|it| view.node(&it.node))
        .filter(is_rival);
    let hosts: Vec<&str> = rivals.take(5).map(|node| node.name()).collect();
    (hosts.len() > 1).then(|| {
        format!(
            "nodes {} each have a different {} {name}: choose one with the constraint node.hostname==NODE, or remove \
             the others",
            hosts.join(", "),
            noun(name)
        )
    })
}

/// Returns whether another replica of the service uses the data on this node.
fn is_claimed(view: &StoreView, (service, slot): (&Service, &Slot), node: &Node, name: &String) -> bool {
    let runs_there = |task: &Arc<Task>| task.service == service.id && task.slot != *slot && is_live(task);
    let remembers = |(number, found): (&u32, &VolumeNode)| {
        let now = || successor(view, view.node(&found.node)?, name);
        Slot::Replica(*number) != *slot
            && found.volumes.contains(name)
            && (found.node == node.id || now().is_some_and(|now| now.id == node.id))
    };
    let writer = identity::record(node, name).and_then(|record| record.writers.get(&service.spec.name));
    writer.is_some_and(|number| (1..=replica_count(service)).contains(number))
        || view.tasks_on_node(&node.id).any(runs_there)
        || service.volume_nodes.iter().any(remembers)
}

/// Returns the number of replicas; a job counts as one.
pub(super) fn replica_count(service: &Service) -> u32 {
    if let Mode::Replicated { replicas } = service.spec.mode {
        replicas
    } else {
        1
    }
}
