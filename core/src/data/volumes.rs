//! Finds the node that has a replica's data, since a task elsewhere would start with an empty volume or
//! directory.
//!
//! "Data" here is a named volume, the written anonymous volume of a service's only replica, or a bind-mounted directory that
//! its node reports as holding data. A directory is named by its path. Every node reports the data that it has, and a service records the node of
//! each replica (`Service::volume_nodes`). `placement` combines these records with the reasons to wait.

pub mod anonymous;
pub mod backups;
pub mod chores;
pub(crate) mod coverage;
pub(crate) mod creation;
pub mod databases;
pub mod history;
pub mod holds;
pub mod identity;
pub(crate) mod owners;
pub(crate) mod placement;
pub mod policy;
mod presence;
pub mod remote;
pub mod replacement;
pub(crate) mod replicas;
mod sharing;
mod unclaimed;
pub mod usage;
pub mod writers;

pub use presence::Presence;
pub(crate) use sharing::sharers;

use crate::{
    data::host_paths,
    model::{
        ContainerSpec, DataName, HostPath, MountSource, Node, NodeId, NodeState, PROJECT_FOLDER_LABEL,
        Service, ServiceId, Slot, Task, TaskSpec, VolumeDriver, VolumeNode, constraint, templates,
    },
    plan::{draft::Draft, orchestrator::tasks::is_live},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// The highest replica number whose node is recorded. The records are part of the service object, so every
/// write of the service rewrites all of them.
const MAX_TRACKED_REPLICAS: u32 = 1000;

/// A node that a task must run on because its data is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataLocation {
    pub(crate) node: NodeId,
    /// The volume's name or the directory's path.
    pub(crate) volume: String,
    /// If the replica never had the data itself: the name of the other service in the stack that has it
    /// there.
    pub(crate) shared_with: Option<String>,
    /// Whether the node has reported the data. If false, the node has been assigned a task that will create
    /// it.
    pub(crate) exists: bool,
}

impl DataLocation {
    fn at(node: &Node, volume: String) -> Self {
        Self {
            node: node.id.clone(),
            volume,
            shared_with: None,
            exists: true,
        }
    }
}

/// Returns the word for the data in messages.
pub fn noun(name: &str) -> &'static str {
    DataName::parse(name).noun()
}

/// Returns whether the service's tasks with this spec mount a local volume or a bind directory that can tie them to a node.
pub(crate) fn has_data(view: &StoreView, service: &ServiceId, spec: &ContainerSpec) -> bool {
    let is_tied =
        |service: &Arc<Service>| !anonymous::tying(view, (service, &Slot::Replica(1)), None, spec).is_empty();
    raw_names(spec).any(|name| name.contains("{{") || DataName::parse(name).ties_to_node(view))
        || view.service(service).is_some_and(is_tied)
}

/// Returns the names of a container's local volumes and bind sources, with templates unexpanded.
///
/// A volume whose options mount a file system, such as an NFS share, is left out.
pub(crate) fn raw_names(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
    spec.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Volume {
            name: Some(name),
            driver,
            ..
        } if is_node_local(driver) => Some(name),
        MountSource::Bind { path, .. } => Some(path),
        MountSource::Volume { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    })
}

/// Returns those of [`raw_names`] that are volumes.
pub(crate) fn raw_volume_names(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
    raw_names(spec).filter(|name| DataName::parse(name).is_volume())
}

pub(crate) fn is_node_local(driver: &VolumeDriver) -> bool {
    matches!(driver.name.as_str(), "" | "local")
        && (driver.options.is_empty() || VolumeDriver::bound_dir(&driver.options).is_some())
}

/// Returns the names of the spec's local volumes and bind sources, with templates expanded for this slot and
/// node.
pub(crate) fn names(
    view: &StoreView,
    (service, slot): (&ServiceId, &Slot),
    node: Option<&NodeId>,
    spec: &TaskSpec,
) -> BTreeSet<String> {
    let named = raw_names(&spec.container)
        .filter_map(|name| templates::volume_name(view, (service, slot), node, name));
    let service = view.service(service).into_iter();
    let tying = service.flat_map(|service| anonymous::tying(view, (service, slot), node, &spec.container));
    named.chain(tying).collect()
}

/// Returns the names of the volumes that stand in for directories of the compose project.
pub(crate) fn project_volumes(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
    spec.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Volume { name, labels, .. } if labels.contains_key(PROJECT_FOLDER_LABEL) => {
            name.as_ref()
        }
        MountSource::Volume { .. }
        | MountSource::Bind { .. }
        | MountSource::Tmpfs { .. }
        | MountSource::Image { .. } => None,
    })
}

/// Records the node of the replica's newest task, if that node has any of the task's data or anonymous volumes.
pub(crate) fn record_location(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    let Slot::Replica(number) = *slot else {
        return;
    };
    let view = draft.view();
    if number > MAX_TRACKED_REPLICAS {
        return;
    }
    let assigned = view
        .tasks_of_slot(&service.id, slot)
        .filter(|task| !task.is_unassigned());
    let Some(newest) = assigned.max_by_key(|task| task.sequence) else {
        return;
    };
    let Some(found) = data_on_node(view, service, newest) else {
        return;
    };
    // The caller's copy of the service may be stale.
    let Some(stored) = view.service(&service.id) else {
        return;
    };
    let recorded = stored.volume_nodes.get(&number);
    // After a move, restore or undelete has recorded another node, the newest task is still the stopped one on the former node.
    // That task has no data there, and must not take the record back.
    let is_left_behind =
        !is_live(newest) && found.volumes.is_empty() && recorded.is_some_and(|it| it.node != found.node);
    if recorded != Some(&found) && !is_left_behind {
        let mut next = Service::clone(stored);
        next.volume_nodes.insert(number, found);
        draft.put_service(next);
    }
}

/// Returns the task's data that exists on its node.
fn data_on_node(view: &StoreView, service: &Service, task: &Task) -> Option<VolumeNode> {
    let node = view.node(task.node.as_ref()?)?;
    let has_anonymous = task.status.has_anonymous_volumes;
    if !has_anonymous
        && node.description.as_ref()?.volumes.is_empty()
        && raw_names(&service.spec.task.container).next().is_none()
    {
        return None;
    }
    let spec = &view.revision(&task.revision_key())?.task;
    let mut volumes = names(view, (&task.service, &task.slot), Some(&node.id), spec);
    volumes.extend(anonymous::written(
        view,
        (service, &task.slot),
        Some(&node.id),
        &spec.container,
    ));
    volumes.retain(|name| may_have(view, node, name));
    (has_anonymous || !volumes.is_empty()).then(|| VolumeNode {
        node: node.id.clone(),
        volumes,
    })
}

/// Returns the nodes to which the task's data restricts it, or none if any node will do.
///
/// In order of precedence: the replica's own data, a project directory, a volume shared with the other replicas, data shared
/// with other services of the stack, and data with a matching name that no other replica uses, as after `stack rm`: first
/// the replica's, then that of its sharers.
pub(crate) fn locations(view: &StoreView, task: &Task) -> Vec<DataLocation> {
    let (Some(service), Some(revision)) = (view.service(&task.service), view.revision(&task.revision_key()))
    else {
        return Vec::new();
    };
    locations_of_slot(view, service, &task.slot, &revision.task)
}

/// Like [`locations`], for a task that need not exist yet.
pub(crate) fn locations_of_slot(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<DataLocation> {
    let location =
        existing_location(view, service, slot, spec).or_else(|| sharing::location(view, service, slot, spec));
    let mut found = location.map_or_else(
        || unclaimed::locations(view, service, slot, spec),
        |location| vec![location],
    );
    if found.is_empty() {
        found = sharing::unclaimed_locations(view, service, slot, spec);
    }
    if found.is_empty() {
        found = remote::locations(view, service, slot, spec);
    }
    found
}

/// Returns the location of the replica's own data, of one of its project directories, or of the volume that all replicas share.
fn existing_location(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Option<DataLocation> {
    let mirrored = crate::data::mirror::placement::mounted(view, &spec.container)
        .find_map(|(name, it)| Some(DataLocation::at(view.node(&it.primary.node)?, name.clone())));
    mirrored
        .or_else(|| recorded_location(view, service, slot, spec))
        .or_else(|| project_dir_location(view, spec))
        .or_else(|| replicas::location(view, service, slot, spec))
}

/// Returns the replica's recorded location, unless the node or the data has been removed.
fn recorded_location(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Option<DataLocation> {
    let Slot::Replica(number) = slot else {
        return None;
    };
    let found = service.volume_nodes.get(number)?;
    let node = view.node(&found.node)?;
    let mut names = names(view, (&service.id, slot), Some(&node.id), spec).into_iter();
    let volume = names.find(|name| found.volumes.contains(name) && may_have(view, node, name))?;
    let node = successor(view, node, &volume).unwrap_or(node);
    Some(DataLocation::at(node, volume))
}

/// Returns the location of a compose project directory that the spec mounts. Such a directory exists on one
/// node, and all replicas run there. A bind source that merely lies inside a project directory counts only on
/// a node that meets the placement constraints.
fn project_dir_location(view: &StoreView, spec: &TaskSpec) -> Option<DataLocation> {
    let at = |name: &String, exists: &dyn Fn(&Node) -> bool| {
        let copies = view
            .nodes()
            .filter(|node| exists(node) && !holds::is_stale(view, node, name));
        let node = copies.min_by_key(|node| holds::is_stray(view, node, name))?;
        Some(DataLocation::at(
            successor(view, node, name).unwrap_or(node),
            name.clone(),
        ))
    };
    let volume = project_volumes(&spec.container).find_map(|name| at(name, &|node| has(view, node, name)));
    volume.or_else(|| {
        host_paths::binds(&spec.container).find_map(|(path, _)| {
            at(path, &|node| {
                host_paths::state(node, path) == Some(HostPath::Project)
                    || (host_paths::in_project_dir(node, path) && is_allowed(node, spec))
            })
        })
    })
}

/// Returns the node that replaced the down `node` when its machine or its disk rejoined the cluster: one that has
/// data `name` with the same identity or, for data without one, the same host name.
pub(crate) fn successor<'a>(view: &'a StoreView, node: &Node, name: &str) -> Option<&'a Arc<Node>> {
    if node.status.state != NodeState::Down {
        return None;
    }
    let is_same = |other: &Node| match identity::of(node, name) {
        Some(id) => identity::of(other, name) == Some(id),
        None => other.name() == node.name(),
    };
    view.nodes()
        .find(|other| other.status.state != NodeState::Down && is_same(other) && has(view, other, name))
}

pub(crate) fn is_allowed(node: &Node, spec: &TaskSpec) -> bool {
    let constraints = constraint::parse_all(&spec.placement.constraints);
    constraints.iter().all(|constraint| constraint.matches(node))
}

/// Returns whether the node has a current copy of the volume or directory `name`.
pub fn has(view: &StoreView, node: &Node, name: &str) -> bool {
    DataName::parse(name).presence(view, node) == Presence::Current
}

/// Returns whether the node has a copy that is not known to be empty. A node reports the first file only after some
/// seconds, so a copy with a writer counts.
pub(crate) fn may_be_filled(view: &StoreView, node: &Node, name: &str) -> bool {
    has(view, node, name)
        && identity::record(node, name).is_none_or(|record| record.filled || !record.writers.is_empty())
}

/// Returns whether the node reports the volume or directory `name`, even a stale or missing copy.
pub fn reports(node: &Node, name: &str) -> bool {
    DataName::parse(name).reported_by(node) == Presence::Current
}

/// Like `has`, but also true if the node has too many volumes to list this one.
fn may_have(view: &StoreView, node: &Node, name: &str) -> bool {
    matches!(
        DataName::parse(name).presence(view, node),
        Presence::Current | Presence::Unlisted
    )
}
