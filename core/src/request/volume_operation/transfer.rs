//! Plans restores and moves: which volumes they cover, and which node receives them.

use super::{OperationPlan, check_no_container, check_ready, describe, progress};
use crate::{
    data::{
        host_paths,
        volumes::{
            self, backups, holds,
            usage::{self, DataUser},
        },
    },
    model::{Backup, BackupPolicy, DataName, Node, NodeId, OperationKind, OperationVolume},
    plan::scheduler::transfer::Followers,
    request::{
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
        volume_record::{check_capacity, track, unused_number},
    },
    store::{StoreView, resolve},
};
use std::{collections::BTreeSet, path::Path, sync::Arc};

/// One volume of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredVolume {
    /// The volume to create or replace.
    pub name: String,
    /// The replica to replace, or `None` for a copy under a new name.
    pub replica: Option<u32>,
    /// The replica's node, if the cluster has no record of it.
    pub source: Option<NodeId>,
    /// The store, the repository's path and the backup. Without them, the volume's tasks get an empty one.
    pub backup: Option<(String, String, Backup)>,
    /// The only path to restore; empty for the whole volume.
    pub path: String,
    /// See `OperationVolume::supersedes`.
    pub supersedes: u64,
}

pub(super) fn move_volumes(
    tx: &mut Transaction<'_>,
    names: &BTreeSet<String>,
    (from, is_leaving): (&Node, bool),
    to: Option<&str>,
) -> PlanResult<OperationPlan> {
    let view = tx.base();
    let users = usage::users_on(view, &from.id);
    let names = moving_group(&usage::with_neighbours(view, users.clone()), names.clone())?;
    let target = choose_target(tx, (&names, &users), (Some(&from.id), is_leaving), to)?;
    if target.id == from.id {
        let message = format!("node {} already has {}", from.name(), describe(&names));
        return Err(Rejection::new(RejectionCode::Conflict, message));
    }
    for path in names.iter().filter(|name| DataName::parse(name).is_folder()) {
        check_folder_move(view, path, target)?;
    }
    if let Some(name) = names.iter().find(|name| volumes::reports(target, name)) {
        let host = target.name();
        return Err(Rejection::new(
            RejectionCode::Conflict,
            format!("node {host} has another volume named {name}"),
        )
        .with_hint(format!(
            "choose another node, or remove it with `shoal volume --node {host} rm {name}`"
        )));
    }
    let mut moved = Vec::new();
    // A folder inside another is copied as a part of it.
    for name in names
        .iter()
        .filter(|name| !names.iter().any(|outer| is_below(name, outer)))
        .cloned()
    {
        let replica = track(tx, &name, from)?;
        moved.push(OperationVolume {
            repository: backups::repository_path(&name, replica),
            name,
            replica,
            source: Some(from.id.clone()),
            ..OperationVolume::default()
        });
    }
    Ok((OperationKind::Move, target.id.clone(), moved))
}

/// Returns the data that moves with `names`: the other data of their tasks, and the folders inside moving ones.
fn moving_group(users: &[DataUser<'_>], mut names: BTreeSet<String>) -> PlanResult<BTreeSet<String>> {
    loop {
        names = usage::group(users, names);
        let mut others = users
            .iter()
            .flat_map(|user| &user.volumes)
            .filter(|other| !names.contains(*other));
        if let Some(inner) = others
            .clone()
            .find(|other| names.iter().any(|name| is_below(other, name)))
        {
            names.insert(inner.clone());
            continue;
        }
        return match others.find(|other| names.iter().any(|name| is_below(name, other))) {
            Some(outer) => Err(Rejection::new(
                RejectionCode::InUse,
                format!(
                    "moving {} would take files out of the folder {outer}, which another service uses",
                    describe(&names)
                ),
            )
            .with_hint(format!("move them together with `shoal volume move {outer}`"))),
            None => Ok(names),
        };
    }
}

/// Rejects moving a folder into or over a data folder of the target.
fn check_folder_move(view: &StoreView, path: &str, target: &Node) -> PlanResult<()> {
    let overlaps = |other: &String| other == path || is_below(other, path) || is_below(path, other);
    match usage::on_node(view, target).into_iter().find(overlaps) {
        Some(other) => {
            let message = format!("node {} has other data in the folder {other}", target.name());
            Err(Rejection::new(RejectionCode::Conflict, message).with_hint("choose another node"))
        }
        None => Ok(()),
    }
}

fn is_below(inner: &str, outer: &str) -> bool {
    Path::new(inner)
        .parent()
        .is_some_and(|parent| parent.starts_with(outer))
}

pub(super) fn restore(
    tx: &mut Transaction<'_>,
    restored: &[RestoredVolume],
    to: Option<&str>,
) -> PlanResult<OperationPlan> {
    let view = tx.base();
    let planned: PlanResult<Vec<_>> = restored
        .iter()
        .map(|volume| restored_volume(view, volume))
        .collect();
    let mut planned = planned?;
    let names: BTreeSet<String> = planned.iter().map(|volume| volume.name.clone()).collect();
    let sources: BTreeSet<NodeId> = planned
        .iter()
        .filter_map(|volume| volume.source.clone())
        .collect();
    if sources.len() > 1 || names.len() != planned.len() {
        let message = "expected different volumes of one node";
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint("restore them one at a time"));
    }
    let source = sources.first();
    let users = source.map(|node| usage::users_on(view, node)).unwrap_or_default();
    let in_place = source
        .filter(|node| !holds::is_lost(view, node))
        .map(NodeId::as_str);
    let named = to.or(in_place).map(|it| resolve::node(view, it)).transpose()?;
    if named.map(|node| &node.id) != source {
        // A recovery restores the neighbours' volumes too, in operations of their own.
        let is_recovery = restored.iter().any(|volume| volume.source.is_some());
        let tied = if is_recovery {
            users.clone()
        } else {
            usage::with_neighbours(view, users.clone())
        };
        check_whole_group(&tied, &names, in_place.is_some())?;
    }
    let target = choose_target(tx, (&names, &users), (source, false), to.or(in_place))?;
    if source == Some(&target.id) {
        check_no_container(&users, &names)?;
    } else {
        check_replaceable(view, target, &names)?;
    }
    for volume in &mut planned {
        progress::supersede(tx, &volume.name);
        if volume.replica == 0 {
            volume.replica = view
                .cluster_volume(&volume.name)
                .map_or(1, |record| unused_number(record));
        }
    }
    Ok((OperationKind::Restore, target.id.clone(), planned))
}

/// Rejects a restore on another node that would leave volumes of the same or of tied services behind.
fn check_whole_group(users: &[DataUser<'_>], names: &BTreeSet<String>, is_source_up: bool) -> PlanResult<()> {
    let left = &usage::group(users, names.clone()) - names;
    if left.is_empty() {
        return Ok(());
    }
    let message = format!("the tasks of {} also need {}", describe(names), describe(&left));
    Err(
        Rejection::new(RejectionCode::InUse, message).with_hint(if is_source_up {
            "restore them together, or restore without --node and then use `shoal volume move`"
        } else {
            "restore them together, or use `shoal volume recover`"
        }),
    )
}

fn restored_volume(view: &StoreView, volume: &RestoredVolume) -> PlanResult<OperationVolume> {
    let name = &volume.name;
    check_capacity(view, name)?;
    let mut holders = view.nodes().filter(|node| volumes::has(view, node, name));
    let record = volume
        .replica
        .and_then(|number| view.cluster_volume(name)?.replicas.get(&number));
    let source = match (volume.replica, &volume.source, record) {
        (_, Some(source), _) => Some(source.clone()),
        // A volume that was removed and has been created again elsewhere is replaced there.
        (Some(number), None, record) => {
            let is_free = |node: &&Arc<Node>| {
                view.cluster_volume(name)
                    .and_then(|it| it.replica_on(&node.id))
                    .is_none_or(|(other, _)| other == number)
            };
            let recorded = record.map(|record| record.node.clone());
            let is_there = |id: &NodeId| view.node(id).is_none_or(|node| volumes::reports(node, name));
            recorded
                .clone()
                .filter(is_there)
                .or_else(|| Some(holders.find(is_free)?.id.clone()))
                .or(recorded)
        }
        (None, None, _) if DataName::parse(name).is_folder() => {
            let message = format!("expected a volume name for the copy, found the path {name}");
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        (None, None, _) => match holders.next() {
            Some(node) => {
                let message = format!("node {} already has a volume named {name}", node.name());
                return Err(Rejection::new(RejectionCode::Conflict, message).with_hint("choose another name"));
            }
            None => None,
        },
    };
    let (policy, repository, backup) = match &volume.backup {
        Some((store, repository, backup)) => {
            backups::check_store_exists(view, store)?;
            let mut policies = backups::policies(view);
            let current = source
                .as_ref()
                .and_then(|node| policies.remove(node)?.remove(name));
            let policy = BackupPolicy {
                exclude: current.map(|policy| policy.exclude).unwrap_or_default(),
                ..BackupPolicy::new(store.clone())
            };
            (Some(policy), repository.clone(), Some(backup.clone()))
        }
        None => (None, backups::repository_path(name, 0), None),
    };
    Ok(OperationVolume {
        name: name.clone(),
        replica: volume.replica.unwrap_or(0),
        source,
        policy,
        repository,
        backup,
        path: volume.path.clone(),
        supersedes: volume.supersedes,
        ..OperationVolume::default()
    })
}

/// Rejects a restore to a node on which one of the names belongs to another replica.
fn check_replaceable(view: &StoreView, target: &Node, names: &BTreeSet<String>) -> PlanResult<()> {
    let users = usage::users_on(view, &target.id);
    let is_taken = |name: &&String| {
        let is_replica = view
            .cluster_volume(name)
            .is_some_and(|volume| volume.replica_on(&target.id).is_some());
        is_replica || users.iter().any(|user| user.volumes.contains(*name))
    };
    match names.iter().find(is_taken) {
        Some(name) => Err(Rejection::new(
            RejectionCode::Conflict,
            format!("node {} has another replica of volume {name}", target.name()),
        )
        .with_hint("choose another node")),
        None => Ok(()),
    }
}

/// Returns the named node if the volumes' tasks can run there, or else one on which they can: the lost source's
/// namesake, or the least loaded of those for which the fewest other replicas must move.
pub(super) fn choose_target<'a>(
    tx: &Transaction<'a>,
    (names, users): (&BTreeSet<String>, &[DataUser<'_>]),
    (source, is_leaving): (Option<&NodeId>, bool),
    reference: Option<&str>,
) -> PlanResult<&'a Arc<Node>> {
    let view = tx.base();
    let named = reference
        .map(|reference| resolve::node(view, reference))
        .transpose()?;
    if let Some(node) = named.filter(|node| Some(&node.id) == source) {
        return check_ready(node).map(|()| node);
    }
    let users: Vec<_> = users
        .iter()
        .filter(|user| !user.volumes.is_disjoint(names))
        .collect();
    if source.is_some_and(|node| !holds::is_lost(view, node)) {
        check_followers(&users)?;
    }
    let followers: Vec<_> = users
        .into_iter()
        .filter(|user| host_paths::is_movable(user.service))
        .collect();
    let leaving = if is_leaving { source } else { None };
    let followers = Followers::new(view, &followers, leaving, tx.now);
    let cost = |node: &'a Node| obstacle(view, node, names).map_or_else(|| followers.cost(node), Err);
    if let Some(node) = named {
        check_ready(node)?;
        return match cost(node).err() {
            Some(reason) => Err(Rejection::new(
                RejectionCode::InUse,
                format!("node {} cannot take {}: {reason}", node.name(), describe(names)),
            )),
            None => Ok(node),
        };
    }
    let incoming = |node: &Node| {
        view.volume_operations()
            .filter(|it| !it.is_finished() && it.node == node.id)
            .count()
    };
    let mut others: Vec<_> = view
        .nodes()
        .filter(|node| Some(&node.id) != source && node.is_active())
        .collect();
    others.retain(|node| names.iter().all(|name| !volumes::reports(node, name)));
    others.sort_by_cached_key(|node| {
        let tasks = view
            .tasks_on_node(&node.id)
            .filter(|task| !task.status.state.is_terminal());
        (
            succession(view, node, names, source),
            incoming(node) + tasks.count(),
        )
    });
    let eligible = others.iter().filter_map(|node| Some((cost(node).ok()?, *node)));
    eligible
        .min_by_key(|(cost, node)| (succession(view, node, names, source), *cost))
        .map(|(_, node)| node)
        .ok_or_else(|| {
            let reason = others
                .first()
                .and_then(|node| Some(format!("on {}, {}", node.name(), cost(node).err()?)));
            let reason =
                reason.unwrap_or_else(|| "no other node is active and has no volume of that name".to_owned());
            Rejection::new(
                RejectionCode::Exhausted,
                format!("no node can take {}: {reason}", describe(names)),
            )
        })
}

/// Whose lost replica a node stands in for, by its host name. Targets are preferred in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Succession {
    Source,
    None,
    OtherReplica,
}

fn succession(
    view: &StoreView,
    node: &Node,
    names: &BTreeSet<String>,
    source: Option<&NodeId>,
) -> Succession {
    let replicas = names
        .iter()
        .filter_map(|name| view.cluster_volume(name))
        .flat_map(|it| it.replicas.values());
    let lost = replicas.filter(|it| it.hostname == node.name() && holds::is_lost(view, &it.node));
    let ranks = lost.map(|it| {
        if Some(&it.node) == source {
            Succession::Source
        } else {
            Succession::OtherReplica
        }
    });
    ranks.min().unwrap_or(Succession::None)
}

/// Describes why the node cannot take the volumes, if it cannot.
fn obstacle(view: &StoreView, node: &Node, names: &BTreeSet<String>) -> Option<String> {
    let name = names
        .iter()
        .find(|name| !volumes::has(view, node, name) && volumes::reports(node, name))?;
    Some(format!("an outdated copy of {name} there is not set aside yet"))
}

/// Rejects taking volumes away from a user that cannot follow them to another node.
fn check_followers(users: &[&DataUser<'_>]) -> PlanResult<()> {
    let Some(user) = users.iter().find(|user| !host_paths::is_movable(user.service)) else {
        return Ok(());
    };
    let kind = if user.service.spec.own.is_some() {
        "container"
    } else {
        "service"
    };
    let message = format!(
        "{kind} {} uses {} and cannot change its node",
        user.service.spec.name,
        describe(&user.volumes)
    );
    Err(Rejection::new(RejectionCode::InUse, message).with_hint("remove it first"))
}
