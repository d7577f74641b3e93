//! Plans the return of volumes from a node's trash. It is a restore, whose files are on that node already.

use super::{OperationPlan, check_no_container, describe, transfer::choose_target};
use crate::{
    data::volumes::{
        self, backups, holds, identity,
        owners::{VolumeClaim, overlap},
        usage,
    },
    model::{
        DataId, DataName, DeletedVolume, Node, NodeId, OperationKind, OperationVolume, UserRights, VolumeSlot,
    },
    request::{
        confinement::forbidden,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
        volume_record::{check_capacity, unused_number},
    },
    store::{StoreView, resolve},
};
use std::collections::BTreeSet;

pub(super) fn plan(
    tx: &mut Transaction<'_>,
    node: &NodeId,
    deleted: &[DeletedVolume],
) -> PlanResult<OperationPlan> {
    let view = tx.base();
    let target = resolve::node(view, node.as_str())?;
    let mut planned = Vec::new();
    for volume in deleted {
        let name = volume.restored_name();
        check_capacity(view, name)?;
        check_owner(view, volume)?;
        let source = replaced_copy(view, target, volume);
        let replica = replica_number(view, volume, source.as_ref().unwrap_or(node));
        planned.push(OperationVolume {
            name: name.to_owned(),
            replica,
            source,
            repository: backups::repository_path(name, replica),
            data: Some(volume.data.clone().unwrap_or_else(|| DataId::mint(tx.ids))),
            deleted: Some(volume.clone()),
            ..OperationVolume::default()
        });
    }
    let names = BTreeSet::from_iter(planned.iter().map(|volume| volume.name.clone()));
    let sources = BTreeSet::from_iter(planned.iter().filter_map(|volume| volume.source.as_ref()));
    for source in sources {
        let users = usage::users_on(view, source);
        check_no_container(&users, &names)?;
        if source != node {
            check_whole_group(&usage::with_neighbours(view, users.clone()), &names, target)?;
        }
        choose_target(tx, (&names, &users), (Some(source), false), Some(node.as_str()))?;
    }
    super::check_ready(target)?;
    Ok((OperationKind::Restore, node.clone(), planned))
}

/// Checks that the volume is the operator's, and that only the operator's stacks use its name now.
pub(in crate::request) fn check_operator(
    view: &StoreView,
    rights: &UserRights,
    volume: &DeletedVolume,
) -> PlanResult<()> {
    let name = volume.restored_name();
    if volume.stack.is_empty() || !rights.has_stack(&volume.stack) {
        return Err(forbidden(format!(
            "the deleted volume {name} does not belong to your stacks"
        )));
    }
    let is_own = match VolumeSlot::of_volume(name) {
        Some(replica) => view.service_by_name(replica.service).is_none_or(|service| {
            rights.has_stack(crate::store::user_scope::stack_name(view, service.stack.as_ref()))
        }),
        None => {
            let claims = view
                .services()
                .flat_map(|service| VolumeClaim::of_service(view, service));
            let claims = Vec::from_iter(claims.filter(|claim| overlap(&claim.pattern, name)));
            let owner = view.cluster_volume(name).and_then(|record| record.owner.as_ref());
            // Owners are recorded only while the cluster has operators.
            let is_free = || !claims.is_empty() || !DataName::Volume(name).exists(view);
            owner.map_or_else(is_free, |owner| rights.has_stack(owner))
                && claims.iter().all(|claim| rights.has_stack(&claim.stack))
        }
    };
    if is_own {
        return Ok(());
    }
    Err(forbidden(format!(
        "the name {name} is taken by a volume that is not only your stacks'; deploy your stack first, or ask an administrator"
    )))
}

/// Rejects giving one tenant's data to another, whose stack has the name now.
fn check_owner(view: &StoreView, volume: &DeletedVolume) -> PlanResult<()> {
    let name = volume.restored_name();
    let owner = view.cluster_volume(name).and_then(|record| record.owner.as_ref());
    match owner {
        Some(owner) if !owner.is_empty() && !volume.stack.is_empty() && *owner != volume.stack => {
            let message = format!(
                "the deleted volume {name} belongs to stack {}, but its name now belongs to stack {owner}",
                volume.stack
            );
            Err(Rejection::new(RejectionCode::Conflict, message)
                .with_hint(format!("give the volume of {owner} another name, and release this one with `shoal volume forget {name}`")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the node of the volume that has taken the deleted one's place.
fn replaced_copy(view: &StoreView, target: &Node, volume: &DeletedVolume) -> Option<NodeId> {
    let name = volume.restored_name();
    if volumes::has(view, target, name) {
        return Some(target.id.clone());
    }
    // A replica's new anonymous volume is not reported until its task writes to it.
    if let Some(replica) = VolumeSlot::of_volume(name) {
        let service = view.service_by_name(replica.service)?;
        return service
            .volume_nodes
            .get(&replica.number)
            .map(|found| found.node.clone());
    }
    let has_same_writer = |node: &Node| {
        let writers = identity::record(node, name).map(|record| &record.writers);
        let is_global = volume.writers.values().any(|number| *number == 0);
        !is_global
            && writers.is_none_or(|writers| {
                // Separate copies of the service's other replicas stay.
                writers
                    .iter()
                    .all(|(service, number)| volume.writers.get(service).is_none_or(|own| own == number))
            })
    };
    let mut holders = DataName::Volume(name)
        .holders(view)
        .filter(|node| has_same_writer(node));
    let first = holders.next()?;
    let is_stray = |node: &Node| holds::is_stray(view, node, name);
    let used = [first]
        .into_iter()
        .chain(holders)
        .min_by_key(|node| is_stray(node))?;
    Some(used.id.clone())
}

/// Returns the number under which the volume's backups are stored.
fn replica_number(view: &StoreView, volume: &DeletedVolume, node: &NodeId) -> u32 {
    let Some(record) = view.cluster_volume(volume.restored_name()) else {
        return 1;
    };
    let mut replicas = record.replicas.iter();
    let own = replicas.find(|(_, replica)| replica.data.is_some() && replica.data == volume.data);
    own.map(|(number, _)| *number)
        .or_else(|| Some(record.replica_on(node)?.0))
        .unwrap_or_else(|| unused_number(record))
}

/// Rejects a return that would put a task's volumes on two nodes.
fn check_whole_group(
    users: &[usage::DataUser<'_>],
    names: &BTreeSet<String>,
    target: &Node,
) -> PlanResult<()> {
    let left = &usage::group(users, names.clone()) - names;
    let Some(first) = left.first() else {
        return Ok(());
    };
    let host = target.name();
    let message = format!(
        "the trash of node {host} has {}, but its tasks also need {} on another node",
        describe(names),
        describe(&left)
    );
    Err(Rejection::new(RejectionCode::InUse, message)
        .with_hint(format!("first run `shoal volume move {first} --to {host}`")))
}
