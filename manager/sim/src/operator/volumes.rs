//! Requests backups, moves, restores and undeletes.

use super::is_stack_data;
use crate::rng::Rng;
use shoal_core::{
    data::volumes::{self, backups, usage},
    model::{
        BackupStore, Consistency, DataId, DataName, DeletedVolume, IdGen, Meta, Node, NodeState, OperationId,
        SecretText, StoreLocation,
    },
    request::{OperationRequest, Request, RestoredVolume, StoreChange, VolumeChange},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

const STORE: &str = "far";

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
    let (node, names) = rng.pick(&groups)?;
    if !rng.chance(500) {
        return None;
    }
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
        9..12 => undelete(view, names, ids, rng)?,
        4..9 => OperationRequest::Move {
            names: names.first().into_iter().cloned().collect(),
            from: Some(node.id.to_string()),
            to: None,
            empties_node: rng.chance(300),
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

/// Returns the groups of the operator's volumes that belong together, each with its node.
fn groups(view: &StoreView) -> Vec<(&Arc<Node>, BTreeSet<String>)> {
    let all = view.nodes().flat_map(|node| {
        let groups = usage::pinning_groups(view, &node.id).into_iter();
        groups.map(move |names| (node, names))
    });
    let is_own = |node: &Node, name: &String| is_stack_data(name) && volumes::has(view, node, name);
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

/// Returns the request that replaces the volumes with earlier ones from the trash of any node.
fn undelete(
    view: &StoreView,
    names: &BTreeSet<String>,
    ids: &mut IdGen,
    rng: &mut Rng,
) -> Option<OperationRequest> {
    let nodes = Vec::from_iter(view.nodes().filter(|node| node.description.is_some()));
    let node = rng.pick(&nodes)?.id.clone();
    // The trash has no folders.
    let volumes = names.iter().map(|name| {
        let data = DataId::mint(ids);
        DataName::parse(name).is_volume().then(|| DeletedVolume {
            id: data.to_string(),
            name: name.clone(),
            data: Some(data),
            ..DeletedVolume::default()
        })
    });
    let volumes = volumes.collect::<Option<_>>()?;
    Some(OperationRequest::Undelete { node, volumes })
}

fn start(request: OperationRequest, ids: &mut IdGen) -> Request {
    let id = OperationId::mint(ids);
    Request::ChangeVolumes(VolumeChange::Start { id, request })
}
