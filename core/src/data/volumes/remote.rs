//! Keeps a task from creating an empty local volume in place of one that must exist already.
//!
//! That is a volume which its stack declares as external, or which another node has with a plugin or with options such as
//! those of an NFS share. A mount that has the driver and the options itself can create such a volume on any node.

use super::{DataLocation, Presence, owners::has_options};
use crate::{
    model::{ContainerSpec, DataName, MountSource, Node, Service, Slot, TaskSpec, templates},
    store::StoreView,
};

/// Returns whether the name stands for a volume of a plugin or a file server, and for none on a node's disk.
pub(crate) fn is_remote(view: &StoreView, name: &str) -> bool {
    view.nodes().any(|node| is_remote_on(node, name)) && !DataName::Volume(name).exists(view)
}

/// Returns whether any node has a volume of this name.
pub fn exists(view: &StoreView, name: &str) -> bool {
    view.nodes().any(|node| is_on(view, node, name))
}

/// Returns the volumes that the container names without a driver or options. Their templates are not expanded.
pub(crate) fn plain_volumes(container: &ContainerSpec) -> impl Iterator<Item = &String> {
    container.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Volume { name, driver, .. } if !has_options(driver) => name.as_ref(),
        _ => None,
    })
}

/// Returns the nodes that have all the volumes which the task may not create. It is empty if there is no such volume or node.
pub(super) fn locations(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<DataLocation> {
    let names = required(view, (service, slot), None, spec);
    let Some(first) = names.first() else {
        return Vec::new();
    };
    let nodes = view
        .nodes()
        .filter(|node| names.iter().all(|name| is_on(view, node, name)));
    nodes.map(|node| DataLocation::at(node, first.clone())).collect()
}

/// Describes a volume that the task may not create, and that `node` lacks. Without a node, all must lack it.
pub(super) fn obstacle(
    view: &StoreView,
    (service, slot): (&Service, &Slot),
    node: Option<&Node>,
    spec: &TaskSpec,
) -> Option<String> {
    let mut names = required(view, (service, slot), node, spec).into_iter();
    let Some(node) = node else {
        let name = names.find(|name| !exists(view, name))?;
        return Some(describe_missing(&name));
    };
    let name = names.find(|name| !is_on(view, node, name))?;
    Some(describe_absence(node, &name))
}

pub(super) fn describe_absence(node: &Node, name: &str) -> String {
    let host = node.name();
    format!(
        "node {host} has no volume {name}, and a task may not create an empty one in its place: create it there (shoal \
         volume --node {host} create {name}, with its driver and options if it has any)"
    )
}

/// Describes an external volume that no node has.
pub(crate) fn describe_missing(name: &str) -> String {
    format!(
        "no node has the external volume {name}: correct its name, or create it (shoal volume create {name})"
    )
}

fn required(
    view: &StoreView,
    (service, slot): (&Service, &Slot),
    node: Option<&Node>,
    spec: &TaskSpec,
) -> Vec<String> {
    let stack = service.stack.as_ref().and_then(|id| view.stack(id));
    let is_external = |raw: &String| stack.is_some_and(|stack| stack.spec.external_volumes.contains(raw));
    let names = plain_volumes(&spec.container).filter_map(|raw| {
        let name = templates::volume_name(view, (&service.id, slot), node.map(|node| &node.id), raw)?;
        (is_external(raw) || is_remote(view, &name)).then_some(name)
    });
    names.collect()
}

pub(super) fn is_on(view: &StoreView, node: &Node, name: &str) -> bool {
    is_remote_on(node, name)
        || matches!(
            DataName::Volume(name).presence(view, node),
            Presence::Current | Presence::Unlisted
        )
}

fn is_remote_on(node: &Node, name: &str) -> bool {
    let description = node.description.as_ref();
    description.is_some_and(|description| description.remote_volumes.contains(name))
}
