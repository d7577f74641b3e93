//! Binds a new operation to the identities of its data, and rejects it if the data is missing.

use crate::{
    data::volumes::{self, backups, identity},
    model::{DataId, Node, OperationKind, OperationVolume, VolumeOperation},
    request::{
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
    store::resolve,
};

pub(super) fn prepare(tx: &mut Transaction<'_>, operation: &mut VolumeOperation) -> PlanResult<()> {
    let view = tx.base();
    let target = resolve::node(view, operation.node.as_str())?;
    for volume in operation
        .volumes
        .iter_mut()
        .filter(|volume| volume.deleted.is_none())
    {
        let source = volume.source.as_ref().and_then(|id| view.node(id));
        volume.data = source.and_then(|node| identity::of(node, &volume.name)).cloned();
        match operation.kind {
            OperationKind::Restore => {
                check_partial(target, volume)?;
                volume.data = restored_identity(tx, target, volume);
            }
            OperationKind::Backup | OperationKind::Move => {
                source.map_or(Ok(()), |node| check_present(node, &volume.name))?;
            }
            OperationKind::Check | OperationKind::FullCheck | OperationKind::RemoveBackup => {}
        }
    }
    Ok(())
}

/// Returns the replica's identity, or that of the backup if the cluster does not know the replica. A copy gets a
/// new one.
fn restored_identity(tx: &mut Transaction<'_>, target: &Node, volume: &OperationVolume) -> Option<DataId> {
    let name = &volume.name;
    let backup = volume.backup.as_ref()?;
    if volume.data.is_some() || is_in_place(target, volume) {
        return volume.data.clone();
    }
    let record = tx
        .base()
        .cluster_volume(name)
        .and_then(|it| it.replicas.get(&volume.replica));
    let known = record
        .and_then(|it| it.data.clone())
        .or_else(|| backup.lineage.as_ref()?.data.clone());
    match known {
        Some(known) if !is_copy(volume) => Some(known),
        _ => Some(DataId::mint(tx.ids)),
    }
}

/// Returns whether a restore takes its backup from another volume's repository.
pub(super) fn is_copy(volume: &OperationVolume) -> bool {
    volume.repository != backups::repository_path(&volume.name, volume.replica)
}

fn is_in_place(target: &Node, volume: &OperationVolume) -> bool {
    volume.source.as_ref() == Some(&target.id) && volumes::reports(target, &volume.name)
}

fn check_present(node: &Node, name: &str) -> PlanResult<()> {
    if !identity::is_missing(node, name) {
        return Ok(());
    }
    let message = format!("the data of {name} is missing on node {}", node.name());
    Err(
        Rejection::new(RejectionCode::NotFound, message).with_hint(format!(
            "mount its disk, or restore all of it with `shoal volume restore {name}`"
        )),
    )
}

/// Rejects the restore of one path if the tasks would then get a volume that has nothing else.
fn check_partial(target: &Node, volume: &OperationVolume) -> PlanResult<()> {
    if volume.path.is_empty() || is_copy(volume) {
        return Ok(());
    }
    if is_in_place(target, volume) {
        return check_present(target, &volume.name);
    }
    let message = format!(
        "node {} does not have the rest of volume {}",
        target.name(),
        volume.name
    );
    Err(Rejection::new(RejectionCode::Invalid, message)
        .with_hint("leave out --path, or create a copy with --as"))
}
