//! Determines which services use which volumes on a node, and which volumes must therefore stay together.

use super::{has, identity::enclosing, names, raw_names};
use crate::{
    data::host_paths,
    model::{DataName, DataRecord, HostPath, Node, NodeId, Service, Slot},
    plan::orchestrator::tasks::{is_live, is_stopping},
    request::limits::MAX_OPERATION_VOLUMES,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

/// A slot of a service, or a standalone container, that has data on a node.
#[derive(Clone, Debug)]
pub struct DataUser<'a> {
    pub service: &'a Arc<Service>,
    pub slot: Slot,
    pub node: NodeId,
    pub volumes: BTreeSet<String>,
    /// Whether a task runs there or is about to.
    pub is_active: bool,
}

/// Returns the users of all data in the cluster.
pub fn users(view: &StoreView) -> impl Iterator<Item = DataUser<'_>> {
    view.services()
        .flat_map(|service| users_of_service(view, service))
}

pub(crate) fn users_on<'a>(view: &'a StoreView, node: &NodeId) -> Vec<DataUser<'a>> {
    users(view).filter(|user| user.node == *node).collect()
}

/// Returns the slots of a service that have data, whether or not they have a task at the moment.
pub(crate) fn users_of_service<'a>(view: &'a StoreView, service: &'a Arc<Service>) -> Vec<DataUser<'a>> {
    if raw_names(&service.spec.task.container).next().is_none() && service.volume_nodes.is_empty() {
        return Vec::new();
    }
    let recorded = service.volume_nodes.iter();
    let mut slots: BTreeMap<(Slot, &NodeId), bool> = recorded
        .map(|(number, found)| ((Slot::Replica(*number), &found.node), false))
        .collect();
    for task in view.tasks_of_service(&service.id) {
        let is_active = is_live(task) || is_stopping(view, task);
        if let Some(node) = &task.node
            && (!task.is_unassigned() || task.network_container.is_none())
            && (is_active || !host_paths::is_movable(service))
        {
            *slots.entry((task.slot.clone(), node)).or_default() |= is_active;
        }
    }
    let user = |((slot, node), is_active): ((Slot, &NodeId), bool)| {
        let mounted = names(view, (&service.id, &slot), Some(node), &service.spec.task).into_iter();
        let volumes: BTreeSet<String> = match (view.node(node), &slot) {
            (Some(node), _) => mounted.filter_map(|name| volume_of(view, node, name)).collect(),
            (None, Slot::Replica(number)) => {
                let recorded = &service.volume_nodes.get(number)?.volumes;
                mounted.filter(|name| recorded.contains(name)).collect()
            }
            (None, Slot::Node(_)) => return None,
        };
        (!volumes.is_empty()).then(|| DataUser {
            service,
            slot,
            node: node.clone(),
            volumes,
            is_active,
        })
    };
    slots.into_iter().filter_map(user).collect()
}

/// Returns the volume on the node that a mount's source belongs to. For a path inside a project directory, or inside
/// one that Shoal created, that is the outermost such directory.
fn volume_of(view: &StoreView, node: &Node, name: String) -> Option<String> {
    let dirs = Path::new(&name).ancestors().filter_map(Path::to_str);
    let held = dirs.filter(|dir| {
        DataName::parse(dir).is_folder() && host_paths::state(node, dir) >= Some(HostPath::Held)
    });
    let volume = held.last().map(str::to_owned).unwrap_or(name);
    has(view, node, &volume).then_some(volume)
}

/// Returns the lowest number of a service's replica that mounts the volume by a name which all its replicas share.
pub(crate) fn slot_number(users: &[DataUser<'_>], name: &str) -> Option<u32> {
    let shares_name = |user: &&DataUser<'_>| {
        user.volumes.contains(name) && raw_names(&user.service.spec.task.container).any(|raw| raw == name)
    };
    let numbers = users
        .iter()
        .filter(shares_name)
        .filter_map(|user| match user.slot {
            Slot::Replica(number) => Some(number),
            Slot::Node(_) => None,
        });
    numbers.min()
}

/// Returns the volumes together with all others that a user needs on the same node.
pub(crate) fn group(users: &[DataUser<'_>], mut volumes: BTreeSet<String>) -> BTreeSet<String> {
    let mut apart: Vec<&DataUser<'_>> = users.iter().collect();
    loop {
        let before = apart.len();
        apart.retain(|user| {
            let is_apart = user.volumes.is_disjoint(&volumes);
            if !is_apart {
                volumes.extend(user.volumes.iter().cloned());
            }
            is_apart
        });
        if apart.len() == before {
            return volumes;
        }
    }
}

/// Adds to the users of one node the volumes of those that `near` rules or shared namespaces keep on the same node,
/// directly or through other services.
pub(crate) fn with_neighbours<'a>(view: &StoreView, mut users: Vec<DataUser<'a>>) -> Vec<DataUser<'a>> {
    let is_single =
        |service: &Service| host_paths::is_movable(service) && service.spec.mode.replicas() <= Some(1);
    let mut by_anchor: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    let local: BTreeSet<&String> = users.iter().map(|user| &user.service.spec.name).collect();
    for (index, user) in users
        .iter()
        .enumerate()
        .filter(|(_, it)| host_paths::is_movable(it.service))
    {
        let mut queue = vec![user.service];
        let mut seen = BTreeMap::new();
        while let Some(service) = queue.pop() {
            let rules = &service.spec.automation.affinity;
            if seen.insert(&service.spec.name, service).is_none() && rules.by.is_none() {
                let near = rules.near.iter().map(String::as_str);
                let names = near.chain(service.spec.task.container.shares_with());
                queue.extend(names.filter_map(|name| view.service_by_name(name)));
            }
        }
        // Replicas of the other services can run on both nodes.
        seen.retain(|name, service| is_single(service) || local.contains(name));
        for name in seen.into_keys() {
            by_anchor.entry(name.clone()).or_default().push(index);
        }
    }
    // Replicas of one service on one node need not stay together.
    let is_tie = |tied: &&Vec<usize>| {
        tied.iter()
            .any(|it| users[*it].service.id != users[tied[0]].service.id)
    };
    let ties: Vec<_> = by_anchor.values().filter(is_tie).collect();
    for tied in ties {
        let volumes: BTreeSet<String> = tied.iter().flat_map(|it| users[*it].volumes.clone()).collect();
        users[tied[0]].volumes = volumes;
    }
    users
}

/// Splits volumes into the groups that must stay together.
pub(crate) fn groups(users: &[DataUser<'_>], mut volumes: BTreeSet<String>) -> Vec<BTreeSet<String>> {
    let mut groups = Vec::new();
    while let Some(first) = volumes.pop_first() {
        let group = group(users, [first].into());
        volumes.retain(|name| !group.contains(name));
        groups.push(group);
    }
    groups
}

/// Returns the groups of volumes that tie the replicas of services to the node.
pub fn pinning_groups(view: &StoreView, node: &NodeId) -> Vec<BTreeSet<String>> {
    pinned_by(&users_on(view, node))
}

/// Returns the groups of volumes that a drain moves. Unlike [`pinning_groups`], this joins those with `near` rules or
/// shared namespaces, and adds the idle data of each stack, whose next deploy may need all of it on one node.
pub fn moving_groups(view: &StoreView, node: &NodeId) -> Vec<BTreeSet<String>> {
    let mut by_stack = BTreeMap::<_, Vec<String>>::new();
    for (name, record) in view.node(node).into_iter().flat_map(|node| idle_data(view, node)) {
        let stack = record
            .writers
            .keys()
            .next()
            .and_then(|writer| writer.split('_').next());
        by_stack.entry(stack).or_default().push(name.clone());
    }
    let idle = by_stack
        .values()
        .flat_map(|names| names.chunks(MAX_OPERATION_VOLUMES));
    let mut groups = pinned_by(&with_neighbours(view, users_on(view, node)));
    groups.extend(idle.map(|names| names.iter().cloned().collect()));
    groups
}

/// Returns the node's data that a replica has written to, and that nothing mounts now, as after `down`.
pub(crate) fn idle_data<'a>(view: &StoreView, node: &'a Node) -> Vec<(&'a String, &'a DataRecord)> {
    let used = BTreeSet::from_iter(users_on(view, &node.id).into_iter().flat_map(|user| user.volumes));
    let containing = BTreeSet::from_iter(used.iter().flat_map(|name| enclosing(name)));
    let records = node.description.iter().flat_map(|description| &description.data);
    let idle = records.filter(|(name, record)| {
        let is_used = containing.contains(name.as_str()) || enclosing(name).any(|outer| used.contains(outer));
        !is_used
            && record.owner.is_none()
            && !record.missing
            && has(view, node, name)
            && record.writers.values().any(|number| *number > 0)
    });
    idle.collect()
}

fn pinned_by(users: &[DataUser<'_>]) -> Vec<BTreeSet<String>> {
    let pinned = users.iter().filter(|user| host_paths::is_movable(user.service));
    groups(
        users,
        pinned.flat_map(|user| user.volumes.iter().cloned()).collect(),
    )
}

/// Returns the node's volumes and data directories.
pub fn on_node(view: &StoreView, node: &Node) -> BTreeSet<String> {
    let described = node.description.iter();
    let reported = described.flat_map(|it| {
        it.volumes
            .iter()
            .chain(it.host_paths.keys())
            .chain(it.data.keys())
    });
    reported
        .filter_map(|name| volume_of(view, node, name.clone()))
        .collect()
}
