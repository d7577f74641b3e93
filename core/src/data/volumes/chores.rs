//! Lists the work on volumes that is due: operations to run, backups to start, and leftovers to remove.
//!
//! The leader carries the chores out. They follow from the store alone, so a new leader continues the work.

use super::{anonymous, backups, has, holds, identity, reports, usage};
use crate::{
    data::secrets,
    model::{
        BackupPolicy, ClusterVolume, DataId, Node, NodeId, NodeState, OperationId, StaleReason,
        VolumeOperation, WallTime,
    },
    request::{OperationRequest, VolumeChange, limits::MAX_OPERATION_VOLUMES},
    store::StoreView,
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

/// Scheduled operations start only while fewer operations than this are running, so that a store is not
/// overwhelmed. A node runs one at a time.
const MAX_SCHEDULED: usize = 16;

/// How long a finished operation is kept, so that its client can read the result after a reconnect.
const KEEP_FINISHED: Duration = Duration::from_secs(600);

/// Finished operations beyond this number are removed early. The planner scans all operations for every task.
const MAX_FINISHED: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chore {
    /// Carry out an operation, unless that is already happening.
    Run(OperationId),
    /// Remove the partial data of a finished operation from its node.
    Discard(OperationId),
    /// Rename a stale copy.
    SetAside {
        name: String,
        node: NodeId,
        reason: StaleReason,
    },
    /// Move an anonymous volume that its replica has left to the trash.
    Delete {
        name: String,
        node: NodeId,
        data: DataId,
    },
    Start(OperationRequest),
    Propose(VolumeChange),
}

/// Returns the chores that follow from changes in the store. Tasks may be waiting for them.
pub fn urgent(view: &StoreView) -> Vec<Chore> {
    let mut chores = Vec::new();
    for operation in view.volume_operations() {
        if !operation.is_finished() {
            chores.push(Chore::Run(operation.id.clone()));
        } else if operation.staged && is_ready(view, &operation.node) {
            chores.push(Chore::Discard(operation.id.clone()));
        }
    }
    if !view.is_on_hold() {
        for volume in view.cluster_volumes() {
            chores.extend(stale_copies(view, volume));
            chores.extend(changed_identities(view, volume));
        }
    }
    chores
}

/// Returns the chores that follow from the time.
pub fn periodic(view: &StoreView, now: WallTime) -> Vec<Chore> {
    let mut chores = Vec::from_iter(expired_operations(view, now));
    if view.is_on_hold() {
        return chores;
    }
    chores.extend(view.cluster_volumes().flat_map(|volume| rejoined(view, volume)));
    chores.extend(view.nodes().flat_map(|node| abandoned(view, node)));
    if view
        .payload_versions()
        .any(|version| secrets::is_due(view, version, now))
    {
        chores.push(Chore::Propose(VolumeChange::AgeSecrets));
    }
    let running: Vec<_> = view.volume_operations().filter(|it| !it.is_finished()).collect();
    let mut policies = backups::policies(view);
    let mut due = Vec::new();
    for (node, policies) in &mut policies {
        policies.retain(|_, policy| {
            view.backup_store(&policy.store)
                .is_some_and(|store| !store.read_only)
        });
        if is_ready(view, node) && running.iter().all(|operation| !operation.nodes().contains(node)) {
            due.extend(most_overdue(view, node, policies, now));
        }
    }
    due.sort_by_key(|(since, _)| *since);
    let due = due.into_iter().take(MAX_SCHEDULED.saturating_sub(running.len()));
    chores.extend(due.map(|(_, request)| Chore::Start(request)));
    for volume in view.cluster_volumes() {
        for (number, replica) in &volume.replicas {
            let policy = policies
                .get(&replica.node)
                .and_then(|of_node| of_node.get(&volume.name));
            let late = policy.is_some_and(|policy| replica.backup.is_late(policy, now));
            if late != replica.backup.late {
                let name = volume.name.clone();
                let replica = *number;
                chores.push(Chore::Propose(VolumeChange::MarkLate { name, replica, late }));
            }
        }
    }
    chores
}

fn is_ready(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_some_and(|node| node.status.state == NodeState::Ready)
}

fn abandoned<'a>(view: &'a StoreView, node: &'a Node) -> impl Iterator<Item = Chore> {
    anonymous::abandoned(view, node).filter_map(|name| {
        Some(Chore::Delete {
            name: name.clone(),
            node: node.id.clone(),
            data: identity::of(node, name)?.clone(),
        })
    })
}

fn stale_copies(view: &StoreView, volume: &ClusterVolume) -> Vec<Chore> {
    let copies = volume.stale.iter().filter_map(|copy| {
        let node = holds::stale_node(view, volume, copy)?;
        let name = volume.name.clone();
        let id = node.id.clone();
        if copy.reason == StaleReason::Replaced && is_in_use(view, node, volume) {
            return None;
        }
        Some(if reports(node, &name) {
            Chore::SetAside {
                name,
                node: id,
                reason: copy.reason,
            }
        } else {
            Chore::Propose(VolumeChange::ClearStale { name, node: id })
        })
    });
    copies.collect()
}

/// Returns whether a task on the node still has to stop before the volume can be deleted, or an operation has to end.
fn is_in_use(view: &StoreView, node: &Node, volume: &ClusterVolume) -> bool {
    let name = &volume.name;
    let mut tasks = view
        .tasks_on_node(&node.id)
        .filter(|task| !task.status.state.is_terminal() && !task.is_unassigned());
    let mut operations = view
        .volume_operations()
        .filter(|operation| !operation.is_finished());
    operations.any(|operation| !operation.kind.installs() && operation.involves(name, &node.id))
        || tasks.any(|task| {
            let revision = view.revision(&task.revision_key());
            revision.is_some_and(|revision| {
                super::raw_names(&revision.task.container).any(|mounted| mounted == name)
            })
        })
}

/// Returns the chores that record the identity of adopted data, and of new data under a replica's name.
fn changed_identities(view: &StoreView, volume: &ClusterVolume) -> Vec<Chore> {
    let name = &volume.name;
    let changed = volume.replicas.values().filter(|replica| {
        let reported = view.node(&replica.node).and_then(|node| identity::of(node, name));
        reported.is_some_and(|id| replica.data.as_ref() != Some(id))
            && view
                .volume_operations()
                .all(|it| it.is_finished() || !it.involves(name, &replica.node))
    });
    let changes = changed.map(|replica| VolumeChange::Track {
        name: name.clone(),
        node: replica.node.clone(),
    });
    changes.map(Chore::Propose).collect()
}

/// Returns the chores that follow a replica's machine after it has joined again as a new node.
fn rejoined(view: &StoreView, volume: &ClusterVolume) -> Vec<Chore> {
    let lost = volume
        .replicas
        .values()
        .filter(|replica| holds::is_lost(view, &replica.node));
    let chores = lost.filter_map(|replica| {
        let is_successor = |node: &&Arc<Node>| {
            node.name() == replica.hostname
                && replica.may_be(identity::of(node, &volume.name))
                && node.status.state == NodeState::Ready
                && has(view, node, &volume.name)
                && volume.replica_on(&node.id).is_none()
                && view
                    .volume_operations()
                    .all(|it| it.is_finished() || !it.involves(&volume.name, &node.id))
        };
        let node = view.nodes().find(is_successor)?.id.clone();
        Some(Chore::Propose(VolumeChange::Track {
            name: volume.name.clone(),
            node,
        }))
    });
    chores.collect()
}

fn expired_operations(view: &StoreView, now: WallTime) -> Option<Chore> {
    let is_done =
        |it: &&Arc<VolumeOperation>| it.is_finished() && !(it.staged && view.node(&it.node).is_some());
    let mut done: Vec<_> = view.volume_operations().filter(is_done).collect();
    done.sort_by_key(|operation| Reverse(operation.meta.version));
    let is_expired = |(newer, it): &(usize, &Arc<VolumeOperation>)| {
        *newer >= MAX_FINISHED || now.since(it.meta.updated_at) > KEEP_FINISHED
    };
    let expired: Vec<_> = done
        .into_iter()
        .enumerate()
        .filter(is_expired)
        .map(|(_, it)| it.id.clone())
        .collect();
    (!expired.is_empty()).then_some(Chore::Propose(VolumeChange::RemoveOperations(expired)))
}

/// Returns the node's backup or check that has waited longest, with the time of its previous attempt.
fn most_overdue(
    view: &StoreView,
    node: &NodeId,
    policies: &BTreeMap<String, BackupPolicy>,
    now: WallTime,
) -> Option<(WallTime, OperationRequest)> {
    let is_present = |name: &str| {
        view.node(node)
            .is_some_and(|node| !identity::is_missing(node, name))
            && crate::data::mirror::of(view, name)
                .is_none_or(|it| crate::data::mirror::placement::is_usable(view, name, it))
    };
    let due = policies
        .iter()
        .filter(|(name, policy)| policy.is_scheduled() && is_present(name))
        .filter_map(|(name, policy)| {
            match view
                .cluster_volume(name)
                .and_then(|volume| volume.replica_on(node))
            {
                None => Some((WallTime::default(), name, None)),
                Some((number, it)) if it.backup.is_check_due(policy, now) => {
                    Some((it.backup.checked_at, name, Some(number)))
                }
                Some((_, it)) => {
                    it.backup
                        .is_due(policy, now)
                        .then_some((it.backup.attempted_at, name, None))
                }
            }
        });
    let (since, name, check) = due.min()?;
    let policy = policies.get(name)?;
    if let Some(replica) = check {
        let name = name.clone();
        let store = policy.store.clone();
        return Some((
            since,
            OperationRequest::Check {
                name,
                replica,
                store,
                read_all: false,
            },
        ));
    }
    // Volumes that a task uses together need the same instant, such as a database and its log. Those with
    // a slower schedule stay out, since more backups would shorten the time that their retention covers.
    let mut names = usage::group(&usage::users_on(view, node), [name.clone()].into());
    let period = policy.period(now).unwrap_or(Duration::MAX);
    let is_as_frequent = |other: &BackupPolicy| other.period(now).is_some_and(|other| other <= period);
    names.retain(|other| {
        other == name || (is_present(other) && policies.get(other).is_some_and(is_as_frequent))
    });
    if names.len() > MAX_OPERATION_VOLUMES {
        names = [name.clone()].into();
    }
    let request = OperationRequest::Backup {
        names,
        node: Some(node.to_string()),
        store: None,
        consistency: None,
        is_scheduled: true,
    };
    Some((since, request))
}
