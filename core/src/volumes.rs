//! Finds the node that has a replica's data, since a task elsewhere would start on an empty volume or folder.
//!
//! Data is a named volume or a held bind folder; a folder's name is its path. Every node reports the data that it has. A
//! service also remembers the node of each replica (`Service::volume_nodes`). Used by the slot orchestrator, the scheduler
//! and `explain`.

mod sharing;

pub(crate) use sharing::sharers;

use crate::{
    constraint, host_paths,
    model::{
        ContainerSpec, HostPath, MAX_NODE_VOLUMES, MountSource, Node, NodeId, NodeState,
        PROJECT_FOLDER_LABEL, Service, ServiceId, Slot, Task, TaskSpec, VolumeDriver, VolumeNode,
    },
    orchestrator::tasks::{is_live, is_unassigned, of_slot},
    placeholders,
    planner::Draft,
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// The entry format since which services remember the nodes of their volumes.
const VOLUME_NODES: u32 = 5;

/// Replicas of a service whose node is remembered: all of them are written again with the service.
const MAX_REPLICAS: u32 = 1000;

/// A node on which a task has to run for the sake of its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Home {
    pub(crate) node: NodeId,
    /// The volume's name or the folder's path.
    pub(crate) volume: String,
    /// Another service of the stack that has the data there, if the replica itself never had it.
    pub(crate) with: Option<String>,
    /// The node has reported the data. Otherwise a task that is about to create it is assigned there.
    pub(crate) is_there: bool,
}

impl Home {
    fn at(node: &Node, volume: String) -> Self {
        Self {
            node: node.id.clone(),
            volume,
            with: None,
            is_there: true,
        }
    }
}

/// Returns whether a name of data is the path of a folder. Names of volumes have no slash.
pub(crate) fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Returns whether placing a task of this spec has to consider data.
pub(crate) fn has_data(view: &StoreView, spec: &ContainerSpec) -> bool {
    written_names(spec).any(|name| !is_path(name) || name.contains("{{") || host_paths::is_data(view, name))
}

/// Returns the names of a container's local volumes and bind sources, with placeholders as written.
///
/// A volume whose options mount a file system, such as an NFS share, is left out.
fn written_names(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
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

fn is_node_local(driver: &VolumeDriver) -> bool {
    matches!(driver.name.as_str(), "" | "local")
        && (driver.options.is_empty() || VolumeDriver::bound_dir(&driver.options).is_some())
}

/// Returns those names as they are for tasks of the slot on this node.
pub(crate) fn names(
    view: &StoreView,
    (service, slot): (&ServiceId, &Slot),
    node: Option<&NodeId>,
    spec: &TaskSpec,
) -> BTreeSet<String> {
    written_names(&spec.container)
        .filter_map(|name| placeholders::volume_name(view, (service, slot), node, name))
        .collect()
}

/// Returns the names of the volumes that stand for project folders.
fn project_volumes(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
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

/// Remembers the node of the replica's newest task, if that node has data of the task's.
pub(crate) fn remember(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    let Slot::Replica(number) = *slot else {
        return;
    };
    let view = draft.view();
    let has_names = written_names(&service.spec.task.container).next().is_some();
    if !has_names || number > MAX_REPLICAS || view.version() < VOLUME_NODES {
        return;
    }
    let tasks = of_slot(view, service, slot);
    let Some(newest) = tasks.iter().rev().find(|task| !is_unassigned(task)) else {
        return;
    };
    let Some(found) = found_at(view, newest) else {
        return;
    };
    // The planner's copy of the service may be older.
    let stored = view.service(&service.id);
    if let Some(stored) = stored.filter(|stored| stored.volume_nodes.get(&number) != Some(&found)) {
        let mut next = Service::clone(stored);
        next.volume_nodes.insert(number, found);
        draft.put_service(next);
    }
}

/// Returns the data of a task that its node has.
fn found_at(view: &StoreView, task: &Task) -> Option<VolumeNode> {
    let revision = view.revision(&task.revision_key())?;
    let node = view.node(task.node.as_ref()?)?;
    let mut volumes = names(view, (&task.service, &task.slot), Some(&node.id), &revision.task);
    volumes.retain(|name| may_have(node, name));
    (!volumes.is_empty()).then(|| VolumeNode {
        node: node.id.clone(),
        volumes,
    })
}

/// Returns the nodes of which a task has to take one. Empty if any node will do.
///
/// The first that applies counts: the replica's own data, a project folder, data that the replica shares with other services
/// of its stack, and data of its name that no other replica uses, as after `stack rm`.
pub(crate) fn homes(view: &StoreView, task: &Task) -> Vec<Home> {
    let (Some(service), Some(revision)) = (view.service(&task.service), view.revision(&task.revision_key()))
    else {
        return Vec::new();
    };
    let (slot, spec) = (&task.slot, &revision.task);
    let home = settled(view, service, slot, spec).or_else(|| sharing::home(view, service, slot, spec));
    home.map_or_else(|| unclaimed(view, service, slot, spec), |home| vec![home])
}

/// Returns the node that has the replica's own data or one of its project folders.
fn settled(view: &StoreView, service: &Service, slot: &Slot, spec: &TaskSpec) -> Option<Home> {
    remembered(view, service, slot, spec).or_else(|| project_folder(view, spec))
}

/// A node that was removed, or whose user removed the data, holds nothing any more.
fn remembered(view: &StoreView, service: &Service, slot: &Slot, spec: &TaskSpec) -> Option<Home> {
    let Slot::Replica(number) = slot else {
        return None;
    };
    let found = service.volume_nodes.get(number)?;
    let node = view.node(&found.node)?;
    let mut names = names(view, (&service.id, slot), Some(&node.id), spec).into_iter();
    let volume = names.find(|name| found.volumes.contains(name) && may_have(node, name))?;
    let node = successor(view, node, &volume).unwrap_or(node);
    Some(Home::at(node, volume))
}

/// A project folder exists once, and all replicas run there. A path further down only counts where the constraints allow.
fn project_folder(view: &StoreView, spec: &TaskSpec) -> Option<Home> {
    let at = |name: &String, is_there: &dyn Fn(&Node) -> bool| {
        let node = view.nodes().find(|node| is_there(node))?;
        Some(Home::at(
            successor(view, node, name).unwrap_or(node),
            name.clone(),
        ))
    };
    let volume = project_volumes(&spec.container).find_map(|name| at(name, &|node| has(node, name)));
    volume.or_else(|| {
        host_paths::binds(&spec.container).find_map(|(path, _)| {
            at(path, &|node| {
                host_paths::state(node, path) == Some(HostPath::Project)
                    || (host_paths::in_project_folder(node, path) && is_allowed(node, spec))
            })
        })
    })
}

/// Returns the nodes with data of the replica's name that no other replica of the service uses.
///
/// Nodes that the constraints exclude are left out: services that are pinned to different nodes often use one name.
fn unclaimed(view: &StoreView, service: &Service, slot: &Slot, spec: &TaskSpec) -> Vec<Home> {
    let written: BTreeSet<&String> = written_names(&spec.container).collect();
    let has_placeholder = written.iter().any(|name| name.contains("{{"));
    let names_on = |node: Option<&NodeId>| names(view, (&service.id, slot), node, spec);
    let everywhere = names_on(None);
    let is_free = |node: &Node, name: &String| {
        // A name with a placeholder is the replica's own.
        let is_taken = || written.contains(name) && is_claimed(view, (service, slot), node, name);
        has(node, name)
            && !is_taken()
            && successor(view, node, name).is_none()
            && (!is_path(name) || host_paths::is_data(view, name))
    };
    let home = |node: &Arc<Node>| {
        let here = has_placeholder.then(|| names_on(Some(&node.id)));
        let mut names = here.as_ref().unwrap_or(&everywhere).iter();
        let name = names.find(|name| is_free(node, name))?;
        is_allowed(node, spec).then(|| Home::at(node, name.clone()))
    };
    view.nodes().filter_map(home).collect()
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
    view.tasks_on_node(&node.id).any(runs_there) || service.volume_nodes.iter().any(remembers)
}

/// Returns the node as which a machine has joined again: it has the host name and the data of the node that is down.
fn successor<'a>(view: &'a StoreView, node: &Node, name: &String) -> Option<&'a Arc<Node>> {
    if node.status.state != NodeState::Down {
        return None;
    }
    let hostname = &node.description.as_ref()?.hostname;
    view.nodes().find(|other| {
        let described = other.description.as_ref();
        other.status.state != NodeState::Down
            && described.is_some_and(|described| described.hostname == *hostname)
            && has(other, name)
    })
}

fn is_allowed(node: &Node, spec: &TaskSpec) -> bool {
    let constraints = constraint::parse_all(&spec.placement.constraints);
    constraints.iter().all(|constraint| constraint.matches(node))
}

/// Returns whether the node reports the data.
fn has(node: &Node, name: &String) -> bool {
    if is_path(name) {
        return host_paths::state(node, name) >= Some(HostPath::Held);
    }
    let described = node.description.as_ref();
    described.is_some_and(|described| described.volumes.contains(name))
}

/// Like `has`, but a node with more volumes than it reports may have any that sorts after its last.
fn may_have(node: &Node, name: &String) -> bool {
    let is_cut_off = |reported: &BTreeSet<String>| {
        reported.len() >= MAX_NODE_VOLUMES && reported.last().is_some_and(|last| last < name)
    };
    has(node, name)
        || (!is_path(name)
            && node
                .description
                .as_ref()
                .is_some_and(|it| is_cut_off(&it.volumes)))
}
