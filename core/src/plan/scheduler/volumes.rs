//! Places tasks on the node that has their data, and keeps them pending while that node cannot accept them.
//!
//! `crate::data::volumes::placement` determines which nodes have a task's data.

use super::{
    Requirements, Scheduler, assign, filter,
    filter::Filter,
    mark_pending,
    table::{NodeInfo, NodeTable},
};
use crate::{
    data::volumes::{
        self, DataLocation, anonymous, creation, holds, identity,
        placement::{self, DataPlacement},
    },
    model::{
        Availability, DataName, Node, NodeId, NodeState, RevisionKey, Task, TaskId, Timestamp, VolumeSlot,
        WaitCode, constraint,
    },
    plan::{
        draft::Draft,
        orchestrator::{
            sharing,
            tasks::{is_live, is_stopping},
        },
    },
    request::advice::Advice,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Time for a node to report a new volume. Until then the volume is assumed to be on the last task's node.
const VOLUME_REPORT_DELAY: Duration = Duration::from_secs(10);

/// Pending tasks with volumes. A change to any task of their stack can change which nodes they may use, so
/// they are retried after every change.
#[derive(Debug, Default)]
pub(super) struct VolumeWaiters {
    tasks: BTreeMap<RevisionKey, BTreeSet<TaskId>>,
    /// Whether a service changed, which may change the volumes that it shares.
    pub(super) retry: bool,
}

impl VolumeWaiters {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn add(&mut self, task: &Task) {
        let tasks = self.tasks.entry(task.revision_key()).or_default();
        tasks.insert(task.id.clone());
    }

    pub(super) fn forget(&mut self, task: &Task) {
        super::remove(&mut self.tasks, &task.revision_key(), &task.id);
    }

    pub(super) fn take(&mut self) -> BTreeMap<RevisionKey, BTreeSet<TaskId>> {
        self.retry = false;
        std::mem::take(&mut self.tasks)
    }
}

/// The placement that a task's volumes dictate.
enum VolumePlacement {
    Node(NodeId),
    Wait(String),
    /// Any node will do.
    Any,
}

impl Scheduler {
    /// Places a task on its volumes' node, or keeps it waiting for that node. Returns false if any node will
    /// do.
    pub(super) fn run_by_volumes(
        &mut self,
        draft: &mut Draft<'_>,
        task: &Task,
        requirements: &Requirements,
    ) -> bool {
        let placement = if requirements.has_data {
            choose(&self.table, draft.view(), task, (requirements, draft.now))
        } else {
            holds::wait_reason(draft.view(), task).map_or(VolumePlacement::Any, VolumePlacement::Wait)
        };
        let placement = match placement {
            VolumePlacement::Any => {
                with_anonymous_volumes(&self.table, draft.view(), task, (requirements, draft.now))
            }
            decided => decided,
        };
        match placement {
            VolumePlacement::Node(node) => {
                let generic = self.place(&node, requirements);
                assign(draft, task, node, generic);
                true
            }
            VolumePlacement::Wait(detail) => {
                mark_pending(draft, &task.id, WaitCode::VolumeNode, detail);
                self.by_volume.add(task);
                true
            }
            VolumePlacement::Any => false,
        }
    }
}

/// Describes why the task's volumes keep it from being scheduled, if they do.
pub(crate) fn diagnose(table: &NodeTable, view: &StoreView, task: &Task, now: Timestamp) -> Option<String> {
    if let Some(node) = &task.node {
        return preassigned_obstacle(table, view, (task, node), now);
    }
    let revision = view.revision(&task.revision_key())?;
    if !volumes::has_data(view, &task.service, &revision.task.container) {
        return holds::wait_reason(view, task);
    }
    match choose(table, view, task, (&Requirements::of(view, revision), now)) {
        VolumePlacement::Wait(detail) => Some(detail),
        VolumePlacement::Node(_) | VolumePlacement::Any => None,
    }
}

/// Describes why the task's data keeps it from the node that it must run on.
pub(super) fn preassigned_obstacle(
    table: &NodeTable,
    view: &StoreView,
    (task, node): (&Task, &NodeId),
    now: Timestamp,
) -> Option<String> {
    let node = view.node(node)?;
    let Some(anchor) = view
        .service(&task.service)
        .and_then(|it| sharing::data_anchor(view, it))
    else {
        return creation::obstacle(view, task, node);
    };
    let locations = match placement::of_task(view, task) {
        DataPlacement::Wait(wait) => return Some(wait.detail),
        DataPlacement::On(locations) => locations,
        DataPlacement::Anywhere => Vec::new(),
    };
    let elsewhere = if locations.iter().all(|it| it.node != node.id) {
        locations.first()
    } else {
        None
    };
    let Some(DataLocation {
        node: there, volume, ..
    }) = elsewhere
    else {
        return creation::obstacle(view, task, node);
    };
    let requirements = Requirements::of(view, view.revision(&task.revision_key())?);
    if let VolumePlacement::Wait(detail) = choose(table, view, task, (&requirements, now)) {
        return Some(detail);
    }
    let kind = volumes::noun(volume);
    let from = view.node(there)?;
    let advice = Advice::MoveVolume {
        name: volume,
        from,
        to: Some(node),
    }
    .plan(view);
    let other = advice
        .map(|command| format!(", or move the {kind} ({command})"))
        .unwrap_or_default();
    let [here, there] = [node.name(), from.name()];
    Some(format!(
        "{kind} {volume} is on node {there}, but {}, whose namespaces the task shares, runs on node {here}: let that run on \
         {there}{other}",
        anchor.spec.name
    ))
}

fn choose(
    table: &NodeTable,
    view: &StoreView,
    task: &Task,
    (requirements, now): (&Requirements, Timestamp),
) -> VolumePlacement {
    let locations = match placement::of_task(view, task) {
        DataPlacement::Wait(wait) => return VolumePlacement::Wait(wait.detail),
        DataPlacement::On(locations) => locations,
        DataPlacement::Anywhere => Vec::new(),
    };
    let mut locations: Vec<(&DataLocation, &NodeInfo)> = locations
        .iter()
        .filter_map(|location| Some((location, table.get(&location.node)?)))
        // If no data exists yet, avoid a node on which the revision keeps failing.
        .filter(|(location, entry)| location.exists || entry.repeated_failures(&requirements.key) == 0)
        .collect();
    locations.sort_by_key(|(_, entry)| entry.load());
    let mut rejected = None;
    for (location, entry) in locations {
        match filter::check(entry, requirements) {
            // Use the node that has the data, even if it lacks another of the task's bind sources.
            Ok(()) | Err(Filter::HostPath) => {
                return creation::obstacle(view, task, &entry.node).map_or_else(
                    || VolumePlacement::Node(location.node.clone()),
                    VolumePlacement::Wait,
                );
            }
            Err(filter) => rejected = rejected.or(Some((location, entry, filter))),
        }
    }
    match rejected {
        Some((location, entry, filter)) => {
            VolumePlacement::Wait(describe_wait(view, location, &entry.node, filter, requirements))
        }
        None => preferred(table, view, task, (requirements, now))
            .map_or(VolumePlacement::Any, VolumePlacement::Node),
    }
}

/// Returns a replica to the node that has its anonymous volumes, if that node can take it. Its task may write to them until it stops.
fn with_anonymous_volumes(
    table: &NodeTable,
    view: &StoreView,
    task: &Task,
    (requirements, now): (&Requirements, Timestamp),
) -> VolumePlacement {
    let home = view.service(&task.service).and_then(|service| {
        let found = service.volume_nodes.get(&identity::writer_number(&task.slot))?;
        let is_written = found
            .volumes
            .iter()
            .any(|name| anonymous::belongs_to(name, service, &task.slot));
        (is_written || found.volumes.is_empty()).then_some((table.get(&found.node)?, is_written))
    });
    let Some((entry, is_written)) = home else {
        return VolumePlacement::Any;
    };
    let node = &entry.node;
    if (!is_written && entry.repeated_failures(&requirements.key) > 0)
        || creation::obstacle(view, task, node).is_some()
    {
        return VolumePlacement::Any;
    }
    if filter::check(entry, requirements).is_ok() {
        return VolumePlacement::Node(node.id.clone());
    }
    let mut slot = view.tasks_of_slot(&task.service, &task.slot);
    let old = slot.find(|old| {
        old.node.as_ref() == Some(&node.id) && (is_stopping(view, old) || (is_written && is_live(old)))
    });
    match old {
        Some(old) if filter::check(&NodeInfo::of(view, node, Some(&old.id), now), requirements).is_ok() => {
            let host = node.name();
            VolumePlacement::Wait(format!(
                "its anonymous volumes are on node {host}, where its predecessor must stop first"
            ))
        }
        _ => VolumePlacement::Any,
    }
}

/// Chooses a node for a task whose volumes no node has reported yet. Prefers the node on which the slot's
/// previous task just ran, then one that meets the constraints of all services that share the volumes.
fn preferred(
    table: &NodeTable,
    view: &StoreView,
    task: &Task,
    (requirements, now): (&Requirements, Timestamp),
) -> Option<NodeId> {
    let takes = |entry: &NodeInfo| {
        entry.repeated_failures(&requirements.key) == 0 && filter::check(entry, requirements).is_ok()
    };
    let mut before = view.tasks_of_slot(&task.service, &task.slot);
    let last = before.find(|old| {
        let has_run = old.status.container.is_some() || old.status.started.is_some();
        has_run && old.sequence + 1 == task.sequence && now.since(old.status.at) < VOLUME_REPORT_DELAY
    });
    if let Some(node) = last.and_then(|old| old.node.as_ref())
        && table.get(node).is_some_and(takes)
    {
        return Some(node.clone());
    }
    let revision = view.revision(&task.revision_key())?;
    let sharers = volumes::sharers(view, view.service(&task.service)?, &task.slot, &revision.task);
    let constraints: Vec<_> = sharers
        .iter()
        .flat_map(|sharer| constraint::parse_all(&sharer.service.spec.task.placement.constraints))
        .collect();
    if constraints.is_empty() {
        return None;
    }
    let suits = |entry: &&NodeInfo| takes(entry) && constraints.iter().all(|it| it.matches(&entry.node));
    let entries = table.by_load().iter().filter_map(|(_, id)| table.get(id));
    let best = entries
        .filter(suits)
        .min_by_key(|entry| entry.tasks_of(&task.service))?;
    Some(best.node.id.clone())
}

/// Describes where the data is, why that node cannot accept the task, and the user's options.
fn describe_wait(
    view: &StoreView,
    location: &DataLocation,
    node: &Node,
    filter: Filter,
    requirements: &Requirements,
) -> String {
    let text = describe_obstacle(view, location, node, filter, requirements);
    if VolumeSlot::of_volume(&location.volume).is_none() || !has_other_node(view, node, requirements) {
        return text;
    }
    format!(
        "{text}. If its files are dispensable, list its path in x-shoal.ephemeral, and the task starts elsewhere"
    )
}

fn describe_obstacle(
    view: &StoreView,
    location: &DataLocation,
    node: &Node,
    filter: Filter,
    requirements: &Requirements,
) -> String {
    let host = node.name();
    let volume = &location.volume;
    let (kind, remove) = match DataName::parse(volume) {
        DataName::Folder(_) => (
            "folder",
            format!("rename the folder there and forget it (shoal volume --node {host} forget {volume})"),
        ),
        DataName::Volume(_) => (
            "volume",
            format!("remove the volume there (shoal volume --node {host} rm {volume})"),
        ),
    };
    let subject = match &location.shared_with {
        Some(other) => format!("{kind} {volume} is shared with {other} on node {host}"),
        None => format!("{kind} {volume} is on node {host}"),
    };
    let replica = view
        .cluster_volume(volume)
        .and_then(|record| record.replica_on(&node.id));
    let has_backup = replica.is_some_and(|(_, replica)| replica.backup.last.is_some());
    let reason = match (filter, node.status.state, node.spec.availability) {
        (Filter::Ready, NodeState::Down | NodeState::Unknown, _)
            if !has_other_node(view, node, requirements) =>
        {
            return format!(
                "{subject}, which is not reachable: bring the node back, since no other active node meets the task's constraints"
            );
        }
        (Filter::Ready, NodeState::Down | NodeState::Unknown, _) if has_backup => {
            return format!(
                "{subject}, which is not reachable: bring the node back, or restore its volumes from their backups \
                 (shoal volume recover {host})"
            );
        }
        (Filter::Ready, NodeState::Down | NodeState::Unknown, _) => {
            return format!(
                "{subject}, which is not reachable: bring the node back, or remove it for good (shoal node rm {host}) to \
                 start with an empty {kind} elsewhere"
            );
        }
        (Filter::Ready, NodeState::Ready, Availability::Drain) => "which is drained".to_owned(),
        (Filter::Ready, NodeState::Ready, Availability::Active) => {
            format!("which is unhealthy ({})", node.health())
        }
        (Filter::Ready, NodeState::Ready, _) => "which is paused".to_owned(),
        (other, _, _) => format!(
            "which is not eligible: {}",
            filter::describe_rejection(other, requirements, node)
        ),
    };
    let first = match filter {
        Filter::Ready => "activate the node",
        _ => "change that",
    };
    let advice = Advice::MoveVolume {
        name: volume,
        from: node,
        to: None,
    };
    match advice.plan(view) {
        Ok(command) => format!(
            "{subject}, {reason}; {first}, move the {kind} ({command}), or {remove} to start with an empty one elsewhere"
        ),
        Err(refusal) if has_other_node(view, node, requirements) => format!(
            "{subject}, {reason}, and it cannot move ({}); {first}, or {remove} to start with an empty one elsewhere",
            refusal.message
        ),
        Err(refusal) => format!(
            "{subject}, {reason}, and it cannot move ({}); {first}",
            refusal.message
        ),
    }
}

/// Returns whether the task's constraints allow an active node besides this one.
fn has_other_node(view: &StoreView, node: &Node, requirements: &Requirements) -> bool {
    let mut others = view
        .nodes()
        .filter(|other| other.id != node.id && other.is_active());
    others.any(|other| {
        requirements
            .constraints
            .iter()
            .all(|constraint| constraint.matches(other))
    })
}
