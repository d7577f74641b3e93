//! Places tasks on the nodes that have the host paths of their bind mounts.
//!
//! Nodes report the state of the paths that tasks use (`NodeDescription::host_paths`). A worker that lacks a
//! path asks the leader before it creates the directory or rejects the task. The leader has the other nodes
//! report that path, and [`misplaced`] then decides whether the task should move.

use crate::{
    data::volumes,
    model::{
        ContainerSpec, DataName, HostPath, MountSource, Node, NodeId, NodeState, Service, StackId, Task,
        TaskState,
        constraint::{self, Constraint},
    },
    plan::orchestrator::sharing,
    store::StoreView,
};
use std::{collections::BTreeSet, path::Path, sync::Arc};

/// Returns the source of each bind mount and whether it may be created.
pub fn binds(spec: &ContainerSpec) -> impl Iterator<Item = (&String, bool)> {
    spec.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Bind { path, create, .. } => Some((path, *create)),
        MountSource::Volume { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    })
}

/// Returns the sources of a task's bind mounts on its node, with templates expanded.
pub fn task_paths(view: &StoreView, task: &Task) -> Vec<String> {
    let Some(revision) = view.revision(&task.revision_key()) else {
        return Vec::new();
    };
    let names = volumes::names(
        view,
        (&task.service, &task.slot),
        task.node.as_ref(),
        &revision.task,
    );
    names
        .into_iter()
        .filter(|name| DataName::parse(name).is_folder())
        .collect()
}

/// Returns the other ready nodes that could run the task.
pub fn alternatives(view: &StoreView, task: &Task) -> Vec<NodeId> {
    let Some(revision) = view.revision(&task.revision_key()) else {
        return Vec::new();
    };
    let constraints = constraint::parse_all(&revision.task.placement.constraints);
    matching(view, &constraints)
        .filter(|node| node.status.state == NodeState::Ready && task.node.as_ref() != Some(&node.id))
        .map(|node| node.id.clone())
        .collect()
}

/// Returns a bind source that is missing on the task's node and exists elsewhere, so that the task must move.
/// Returns `None` once the task's container exists.
pub fn misplaced(view: &StoreView, task: &Task) -> Option<String> {
    if task.status.state > TaskState::Preparing || !is_movable(view.service(&task.service)?) {
        return None;
    }
    let node = view.node(task.node.as_ref()?)?;
    let spec = &view.revision(&task.revision_key())?.task;
    let is_missing = |path: &String| state(node, path) == Some(HostPath::Missing);
    let first_missing = task_paths(view, task).into_iter().find(is_missing)?;
    let homes = volumes::locations(view, task);
    if homes.iter().any(|home| home.node == node.id) {
        return None;
    }
    if homes.iter().any(|home| DataName::parse(&home.volume).is_folder()) {
        return Some(first_missing);
    }
    let constraints = constraint::parse_all(&spec.placement.constraints);
    let required = required(view, &spec.container, &constraints);
    required.into_iter().find(is_missing)
}

/// Returns whether the scheduler chooses the nodes of the service's tasks.
pub(crate) fn is_movable(service: &Service) -> bool {
    !service.spec.mode.is_global() && service.spec.own.is_none()
}

/// Returns the bind sources that a node must have to run the task: those that exist on some node that meets
/// the constraints.
///
/// A directory that Shoal created for one replica does not keep another replica from creating its own.
pub(crate) fn required(view: &StoreView, spec: &ContainerSpec, constraints: &[Constraint]) -> Vec<String> {
    let exists = |path: &str, create: bool| {
        matching(view, constraints).any(|node| match state(node, path) {
            Some(HostPath::Present) => true,
            Some(HostPath::Held | HostPath::Project) => !create,
            Some(HostPath::Missing) | None => false,
        })
    };
    binds(spec)
        .filter(|(path, create)| exists(path, *create))
        .map(|(path, _)| path.clone())
        .collect()
}

/// Returns the services of the stack that have bind mounts, and must run on the node of this one's only task: because
/// they share its namespaces or a volume, or have a `near` rule.
pub(crate) fn followers<'a>(view: &'a StoreView, service: &Service) -> Vec<&'a Arc<Service>> {
    if service.spec.mode.replicas() != Some(1) {
        return Vec::new();
    }
    let follows = |other: &Service| {
        let rules = &other.spec.automation.affinity;
        let mut names = volumes::raw_volume_names(&other.spec.task.container);
        (rules.by.is_none() && rules.near.contains(&service.spec.name))
            || sharing::chain(view, other)
                .iter()
                .any(|owner| owner.id == service.id)
            || names.any(|name| volumes::raw_names(&service.spec.task.container).any(|own| own == name))
    };
    let others = service
        .stack
        .iter()
        .flat_map(|stack| view.services_of_stack(stack));
    others
        .filter(|other| binds(&other.spec.task.container).next().is_some() && other.id != service.id)
        .filter(|other| is_movable(other) && follows(other))
        .collect()
}

/// Returns the bind sources that the nodes must report before the stack's tasks are placed. A task without a follower can
/// still move after its node has found a source missing.
pub fn of_followers(view: &StoreView, stack: &StackId) -> Vec<String> {
    let followers = view
        .services_of_stack(stack)
        .flat_map(|service| followers(view, service));
    let paths = followers
        .flat_map(|service| binds(&service.spec.task.container))
        .map(|(path, _)| path);
    let is_unknown = |path: &&String| {
        !path.contains("{{")
            && view
                .nodes()
                .any(|node| node.is_active() && state(node, path).is_none())
    };
    BTreeSet::from_iter(paths)
        .into_iter()
        .filter(is_unknown)
        .cloned()
        .collect()
}

/// Returns whether the path is, or is about to become, a data directory on a node's local disk.
pub(crate) fn is_data(view: &StoreView, path: &str) -> bool {
    let mut states = view.nodes().filter_map(|node| state(node, path)).peekable();
    let is_reported = states.peek().is_some();
    (is_reported && states.all(|state| state != HostPath::Present))
        || view
            .nodes()
            .any(|node| in_project_dir(node, path) || volumes::identity::of(node, path).is_some())
}

/// Returns the state that the node reported for the path.
pub fn state(node: &Node, path: &str) -> Option<HostPath> {
    node.description.as_ref()?.host_paths.get(path).copied()
}

/// Returns whether the path is inside a project's data directory on this node.
pub fn in_project_dir(node: &Node, path: &str) -> bool {
    let mut dirs = Path::new(path).ancestors().filter_map(Path::to_str);
    dirs.any(|dir| state(node, dir) == Some(HostPath::Project))
}

fn matching<'a>(view: &'a StoreView, constraints: &'a [Constraint]) -> impl Iterator<Item = &'a Arc<Node>> {
    view.nodes()
        .filter(|node| constraints.iter().all(|constraint| constraint.matches(node)))
}
