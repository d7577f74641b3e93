//! Requests backups, moves and restores, and carries them out in the steps that the leader takes.

use super::STACK_PREFIX;
use crate::rng::Rng;
use shoal_core::{
    model::{
        Backup, BackupStore, Consistency, DataId, IdGen, Meta, Node, NodeId, NodeState, OperationId,
        OperationKind, OperationStep, SecretText, StoreLocation, VolumeOperation,
    },
    request::{OperationProgress, OperationRequest, Request, RestoredVolume, StoreChange, VolumeChange},
    store::StoreView,
    volumes::{
        self, backups,
        chores::{self, Chore},
        holds, usage,
    },
};
use std::{collections::BTreeSet, sync::Arc};

const STORE: &str = "far";

/// A job for a worker.
#[derive(Clone, Debug)]
pub(crate) enum DiskAction {
    Install(Vec<(String, Option<DataId>)>),
    SetAside(String),
}

/// Creates the backup store, and often recovers the volumes of a node that is down.
pub(super) fn urgent_request(view: &StoreView, ids: &mut IdGen, rng: &mut Rng) -> Option<Request> {
    if view.backup_store(STORE).is_none() {
        return Some(Request::ChangeBackupStore(StoreChange::Create(BackupStore {
            name: STORE.to_owned(),
            meta: Meta::default(),
            location: StoreLocation::Folder("/far".to_owned()),
            password: SecretText("long enough".to_owned()),
            read_only: false,
        })));
    }
    let mut groups = groups(view);
    groups.retain(|(node, _)| node.status.state == NodeState::Down);
    let (node, names) = rng.pick(&groups).filter(|_| rng.chance(500))?;
    Some(start(restore(view, node, names)?, ids))
}

pub(super) fn request(view: &StoreView, ids: &mut IdGen, rng: &mut Rng) -> Option<Request> {
    let groups = groups(view);
    let (node, names) = rng.pick(&groups)?;
    let request = match rng.between(0, 20) {
        0 => {
            return Some(Request::ChangeVolumes(VolumeChange::Cancel {
                name: names.first()?.clone(),
            }));
        }
        1..4 => restore(view, node, names)?,
        4..9 => OperationRequest::Move {
            names: names.first().into_iter().cloned().collect(),
            from: Some(node.id.to_string()),
            to: None,
        },
        _ => OperationRequest::Backup {
            names: names.clone(),
            node: Some(node.id.to_string()),
            store: Some(STORE.to_owned()),
            consistency: rng.pick(&[Consistency::Stop, Consistency::Pause]).copied(),
            is_scheduled: false,
        },
    };
    Some(start(request, ids))
}

/// Returns the leader's next request, or its next job for a worker.
pub(crate) fn next_chore(view: &StoreView, rng: &mut Rng) -> (Option<Request>, Option<(NodeId, DiskAction)>) {
    let advance = |operation: &VolumeOperation, progress| {
        Request::ChangeVolumes(VolumeChange::Advance {
            id: operation.id.clone(),
            attempt: operation.attempts,
            progress,
        })
    };
    match rng.pick(&chores::urgent(view)).cloned() {
        Some(Chore::Run(id)) => view.volume_operation(&id).map_or((None, None), |operation| {
            let progress = progress(view, operation).map(|progress| advance(operation, progress));
            let copies = operation
                .volumes
                .iter()
                .map(|it| (it.name.clone(), it.data.clone()));
            let installs = progress.is_none() && operation.step == OperationStep::Installing;
            (
                progress,
                installs.then(|| (operation.node.clone(), DiskAction::Install(copies.collect()))),
            )
        }),
        Some(Chore::Discard(id)) => (
            view.volume_operation(&id)
                .map(|it| advance(it, OperationProgress::Discarded)),
            None,
        ),
        Some(Chore::SetAside { name, node, .. }) => (None, Some((node, DiskAction::SetAside(name)))),
        Some(Chore::Propose(change)) => (Some(Request::ChangeVolumes(change)), None),
        Some(Chore::Start(_)) | None => (None, None),
    }
}

/// Returns the step that the operation can record now.
fn progress(view: &StoreView, operation: &VolumeOperation) -> Option<OperationProgress> {
    let source = operation.volumes.iter().find_map(|it| it.source.as_ref());
    let is_installing = operation.step == OperationStep::Installing;
    let needs_source = operation.kind == OperationKind::Move && !is_installing;
    let mut needed = source
        .filter(|_| needs_source)
        .into_iter()
        .chain([&operation.node]);
    let stops = operation.kind.installs()
        || (operation.volumes.iter().flat_map(|it| &it.policy)).any(|it| it.consistency == Consistency::Stop);
    let backup = Backup {
        id: format!("{:064x}", view.index()),
        generation: view.index(),
        ..Backup::default()
    };
    let complete = OperationProgress::Complete {
        backups: vec![backup; operation.volumes.len()],
        warning: String::new(),
    };
    if operation.attempts == 0 {
        return Some(OperationProgress::Begin);
    } else if needed.any(|node| holds::is_lost(view, node)) {
        let error = "its node was lost".to_owned();
        return (!is_installing || source != Some(&operation.node))
            .then_some(OperationProgress::Fail { error });
    }
    match operation.step {
        OperationStep::Copying if stops => Some(OperationProgress::Step(OperationStep::Stopping)),
        OperationStep::Stopping if !holds::is_quiet(view, operation) => None,
        OperationStep::Stopping if operation.kind.installs() => {
            Some(OperationProgress::Step(OperationStep::Installing))
        }
        OperationStep::Installing => backups::is_installed(view, operation).then_some(complete),
        OperationStep::Copying | OperationStep::Stopping => Some(complete),
        OperationStep::Completed | OperationStep::Failed => None,
    }
}

/// Returns the groups of the operator's volumes that belong together, each with its node.
fn groups(view: &StoreView) -> Vec<(&Arc<Node>, BTreeSet<String>)> {
    let all = view.nodes().flat_map(|node| {
        let groups = usage::pinning_groups(view, &node.id).into_iter();
        groups.map(move |names| (node, names))
    });
    let is_own =
        |node: &Node, name: &String| name.starts_with(STACK_PREFIX) && volumes::has(view, node, name);
    all.filter(|(node, names)| names.iter().all(|name| is_own(node, name)))
        .collect()
}

/// Returns the restore of the newest backups, if all volumes have one.
fn restore(view: &StoreView, node: &Node, names: &BTreeSet<String>) -> Option<OperationRequest> {
    let volumes = names.iter().map(|name| {
        let (number, replica) = view.cluster_volume(name)?.replica_on(&node.id)?;
        let backup = replica.backup.last.clone()?;
        Some(RestoredVolume {
            name: name.clone(),
            replica: Some(number),
            source: None,
            supersedes: backup.generation,
            backup: Some((STORE.to_owned(), backups::repository_path(name, number), backup)),
            path: String::new(),
        })
    });
    Some(OperationRequest::Restore {
        volumes: volumes.collect::<Option<_>>()?,
        to: None,
    })
}

fn start(request: OperationRequest, ids: &mut IdGen) -> Request {
    let id = OperationId::mint(ids);
    Request::ChangeVolumes(VolumeChange::Start { id, request })
}
