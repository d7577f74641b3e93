//! Requests for mirrors: a user's, the leader's and a node's.

mod sizing;
mod sync;

pub(super) use sizing::deploy;
pub use sync::MirrorSync;

use super::{
    transaction::{PlanResult, Transaction},
    volume_operation::{abandon, redirect_tasks},
    volume_record::{edit, is_busy, place},
};
use crate::{
    data::{
        mirror::{
            self,
            placement::{self, Group, Probes},
            status, steering,
        },
        volumes,
    },
    model::{
        BackupStatus, CopyState, Mirror, MirrorCopy, MirrorPhase, NodeId, OperationKind, VolumeOperation,
    },
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, resolve},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorChange {
    /// Creates, converts or grows the volume.
    Size(u64),
    /// Converts it back to a plain volume.
    Unmirror,
    /// Prepares a deletion that can be undone: the trash keeps only plain volumes.
    UnmirrorUnused,
    /// Deletes the volume with both copies.
    Delete,
    /// Replaces the standby with this node.
    Standby(String),
    /// Makes a node the primary, by default the standby.
    Move(Option<String>),
    /// Gives up the copy on a lost node. Without consent, it is rejected with a description of the loss.
    GiveUp {
        node: NodeId,
        consents: bool,
    },
    Steer,
    Sync(Box<MirrorSync>),
}

pub(super) fn change(
    tx: &mut Transaction<'_>,
    name: &str,
    change: &MirrorChange,
    probes: &Probes,
) -> PlanResult<()> {
    let view = tx.base();
    match change {
        MirrorChange::Size(size) => sizing::set(tx, name, *size, &mut probes.clone()).map(drop),
        MirrorChange::Unmirror => update(tx, name, |it| unmirror(view, name, it, probes)),
        MirrorChange::UnmirrorUnused => update(tx, name, |mirror| {
            check_unused(view, name)?;
            unmirror(view, name, mirror, probes).map_err(|reason| {
                format!("{reason}. The trash needs a plain copy; `shoal volume rm --now` deletes it for good")
            })
        }),
        MirrorChange::Delete => update(tx, name, |it| delete(view, name, it)),
        MirrorChange::Standby(node) => relocate(tx, name, Some(node), false, probes),
        MirrorChange::Move(node) => relocate(tx, name, node.as_deref(), true, probes),
        MirrorChange::GiveUp { node, consents } => give_up(tx, name, node, *consents),
        MirrorChange::Steer => {
            steering::steer(view, name, probes, (tx.now, tx.wall))
                .into_iter()
                .for_each(|it| store(tx, name, it));
            Ok(())
        }
        MirrorChange::Sync(message) => sync::apply(tx, name, message),
    }
}

/// Rejects an operation that would bypass a mirror, or that meets it in the middle of a change.
pub(super) fn check_operation(view: &StoreView, operation: &VolumeOperation) -> PlanResult<()> {
    for (name, it) in operation
        .volumes
        .iter()
        .filter_map(|it| Some((&it.name, mirror::of(view, &it.name)?)))
    {
        let is_usable = placement::is_usable(view, name, it) && operation.node == it.primary.node;
        let is_allowed = match operation.kind {
            OperationKind::Move => {
                return Err(refusal(
                    name,
                    "it moves only together with other mirrors; mirror its tasks' other data too",
                ));
            }
            OperationKind::Restore => {
                (is_usable && it.phase == MirrorPhase::Active)
                    || (steering::has_failed(view, &it.primary)
                        && it.handover == crate::model::Handover::None)
            }
            OperationKind::Backup => is_usable,
            OperationKind::Check | OperationKind::FullCheck | OperationKind::RemoveBackup => true,
        };
        if !is_allowed {
            return Err(refusal(
                name,
                &format!(
                    "a {} needs it at rest on node {}, found: {}",
                    operation.kind.name(),
                    status::host(view, &it.primary.node),
                    status::describe(view, it)
                ),
            ));
        }
    }
    Ok(())
}

/// Ends a mirror whose volume was restored beside it. The nodes keep its copies.
pub(super) fn supersede(tx: &mut Transaction<'_>, name: &str, node: &NodeId) -> PlanResult<()> {
    match mirror::of(tx.base(), name) {
        Some(it)
            if it.primary.node != *node
                || (it.primary.report.state == CopyState::Broken && !it.primary.report.is_serving) =>
        {
            update(tx, name, |it| {
                it.phase = MirrorPhase::Ended;
                Ok(())
            })
        }
        _ => Ok(()),
    }
}

fn refusal(name: &str, reason: &str) -> Rejection {
    Rejection::new(
        RejectionCode::Conflict,
        format!("the mirror of volume {name}: {reason}"),
    )
}

/// Changes a mirror, and raises its generation if it differs.
fn update(
    tx: &mut Transaction<'_>,
    name: &str,
    change: impl FnOnce(&mut Mirror) -> Result<(), String>,
) -> PlanResult<()> {
    let old = mirror::of(&tx.view, name)
        .ok_or_else(|| Rejection::new(RejectionCode::NotFound, format!("volume {name} has no mirror")))?;
    let mut new = old.clone();
    change(&mut new).map_err(|it| refusal(name, &it))?;
    if new != *old {
        if !new.is_confirmed(tx.view.epoch()) {
            return Err(refusal(name, &status::describe(&tx.view, old)));
        }
        new.generation.number += 1;
        store(tx, name, new);
    }
    Ok(())
}

/// Stores the record. The volume's backups and tasks follow its primary.
fn store(tx: &mut Transaction<'_>, name: &str, new: Mirror) {
    let primary = tx.base().node(&new.primary.node);
    let wall = tx.wall;
    let old = edit(tx, name, |it| it.mirror.replace(new)).filter(|it| it.phase != MirrorPhase::Ended);
    if let Some((from, to)) = old
        .map(|it| it.primary.node)
        .zip(primary)
        .filter(|(from, to)| *from != to.id)
    {
        edit(tx, name, |it| {
            it.replica_on(&from)
                .map(|it| it.0)
                .map(|number| place(it, number, to, BackupStatus::starting(wall)))
        });
        redirect_tasks(tx, name, &from, &to.id);
        abandon(tx, name, &from);
    }
}

fn check_idle(view: &StoreView, name: &str, node: &NodeId) -> Result<(), String> {
    let users = volumes::usage::users_on(view, node);
    match users
        .iter()
        .find(|it| it.service.spec.own.is_some() && it.is_active && it.volumes.contains(name))
    {
        Some(user) => Err(format!(
            "container {} is using it; stop it first",
            user.service.spec.name
        )),
        None if is_busy(view, name, node) => {
            Err("it is being backed up, restored or moved; wait, or run `shoal volume cancel`".to_owned())
        }
        None => Ok(()),
    }
}

fn unmirror(view: &StoreView, name: &str, mirror: &mut Mirror, probes: &Probes) -> Result<(), String> {
    let node = &mirror.primary.node;
    match mirror.phase {
        _ if !mirror.is_confirmed(view.epoch()) => return Err(status::describe(view, mirror)),
        MirrorPhase::Preparing | MirrorPhase::Filling => mirror.retire(),
        MirrorPhase::Active => {
            check_idle(view, name, node)?;
            let used = probes
                .get(node)
                .and_then(|it| it.used.get(name).copied())
                .zip(view.node(node));
            let (used, node) = used.ok_or_else(|| status::describe(view, mirror))?;
            placement::check_room(node, used, probes)?;
            (mirror.phase, mirror.error) = (MirrorPhase::Emptying, String::new());
        }
        MirrorPhase::Emptying | MirrorPhase::Leaving | MirrorPhase::Released | MirrorPhase::Ended => {}
    }
    Ok(())
}

fn check_unused(view: &StoreView, name: &str) -> Result<(), String> {
    if let Some(user) = view
        .services()
        .find(|it| volumes::raw_names(&it.spec.task.container).any(|it| it == name))
    {
        return Err(format!("it is in use by {}; remove that first", user.spec.name));
    }
    Ok(())
}

fn delete(view: &StoreView, name: &str, mirror: &mut Mirror) -> Result<(), String> {
    check_unused(view, name)?;
    check_idle(view, name, &mirror.primary.node)?;
    mirror.retire();
    Ok(())
}

/// Gives the mirrors of one group a copy on the node, and with `moves` also makes it their primary.
fn relocate(
    tx: &mut Transaction<'_>,
    name: &str,
    node: Option<&str>,
    moves: bool,
    probes: &Probes,
) -> PlanResult<()> {
    let view = tx.base();
    let now = tx.now;
    let standby = || {
        mirror::of(view, name)?
            .standby
            .as_ref()
            .map(|it| it.node.as_str())
    };
    let node = resolve::node(
        view,
        node.or_else(standby)
            .ok_or_else(|| refusal(name, "it has no standby"))?,
    )?;
    let group = Group::of(view, name);
    let size = group
        .mirrors()
        .filter(|it| it.copy_on(&node.id).is_none())
        .map(|it| it.size)
        .sum();
    for other in group
        .names
        .iter()
        .filter(|it| *it == name || moves || mirror::of(view, it).is_some())
    {
        let result = update(tx, other, |it| {
            if it.primary.node == node.id {
                return if other == name {
                    Err(format!("node {} is its primary already", node.name()))
                } else {
                    Ok(())
                };
            }
            let is_new = it.copy_on(&node.id).is_none();
            if is_new || moves {
                group.check(node, (other, if is_new { size } else { 0 }), probes, now)?;
            }
            if moves {
                check_idle(view, other, &it.primary.node)?;
            }
            (it.successor, it.target) = (is_new.then(|| node.id.clone()), moves.then(|| node.id.clone()));
            Ok(())
        });
        result.map_err(|it| {
            if other == name {
                it
            } else {
                it.with_hint(format!("the tasks of {name} use it too"))
            }
        })?;
    }
    Ok(())
}

fn give_up(tx: &mut Transaction<'_>, name: &str, lost: &NodeId, consents: bool) -> PlanResult<()> {
    let view = tx.base();
    let wall = tx.wall;
    // A task's volumes must not end up with a mix of copies and backups.
    for other in &Group::of(view, name).names {
        if let Some(it) = mirror::of(view, other).filter(|it| it.copy_on(lost).is_some()) {
            surviving_copy(view, it, lost).map_err(|reason| refusal(other, &reason))?;
        }
    }
    update(tx, name, |it| {
        let kept = surviving_copy(view, it, lost)?;
        if !consents {
            return Err(format!(
                "the copy on node {} {}; make sure that the lost node is off, and pass `--use copy` or `--use backup`",
                status::host(view, &kept.node),
                status::loss(view, it, kept)
            ));
        }
        it.keep_only(&kept.node.clone(), view.epoch(), wall);
        Ok(())
    })
}

fn surviving_copy<'a>(view: &StoreView, mirror: &'a Mirror, lost: &NodeId) -> Result<&'a MirrorCopy, String> {
    let is_whole = |it: &MirrorCopy| {
        it.report.state != CopyState::Partial
            && (it.node == mirror.primary.node || mirror.has_data() || mirror.phase == MirrorPhase::Released)
    };
    match mirror.copies().find(|it| it.node != *lost && is_whole(it)) {
        None => Err("no other node has a whole copy; `--use backup` restores its newest backup".to_owned()),
        Some(it) if steering::has_failed(view, it) => Err(format!(
            "node {} has a copy, but is down or has not attached it; wait for that, and pass `--use backup` only if that copy is lost too",
            status::host(view, &it.node)
        )),
        Some(it) => Ok(it),
    }
}
