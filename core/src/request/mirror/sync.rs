//! Applies a node's message about its copy of a mirror.

use super::store;
use crate::{
    data::{
        mirror::{self, record::Proposal},
        volumes::{self, holds::is_lost},
    },
    model::{CopyReport, Generation, Mirror, MirrorPhase, NodeId},
    request::{
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
        volume_record::check_capacity,
    },
    store::StoreView,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSync {
    pub node: NodeId,
    /// The last record that the node has acted on, with the ID that the node had then.
    pub known: Option<(NodeId, Mirror)>,
    pub report: Option<CopyReport>,
    pub proposal: Option<(Generation, Proposal)>,
}

pub(super) fn apply(tx: &mut Transaction<'_>, name: &str, message: &MirrorSync) -> PlanResult<()> {
    let view = tx.base();
    let node = &message.node;
    check_capacity(view, name)?;
    let known = message
        .known
        .as_ref()
        .filter(|(was, it)| it.copy_on(was).is_some());
    let stored = view.cluster_volume(name).and_then(|it| it.mirror.clone());
    let Some(mut record) = known
        .and_then(|it| revive(view, name, stored.as_ref(), node, &it.1))
        .or(stored)
    else {
        return Ok(());
    };
    if let Some((was, known)) = known.filter(|it| it.1.id == record.id) {
        record.attest(node, known, view.epoch(), tx.wall);
        // The machine has joined again as a new node.
        if is_lost(view, was)
            && record.copy_on(node).is_none()
            && let Some(copy) = record.copy_mut(was)
        {
            copy.node = node.clone();
            record.attest(node, known, view.epoch(), tx.wall);
        }
    }
    if let Some((copy, report)) = record.copy_mut(node).zip(message.report.clone()) {
        copy.report = report;
    }
    if let Some((seen, proposal)) = message.proposal {
        let is_same = known.is_none_or(|it| it.1.id == record.id);
        if !is_same || !record.is_confirmed(view.epoch()) || !record.accept(node, seen, proposal, tx.wall) {
            return Err(Rejection::new(
                RejectionCode::Stale,
                "the mirror's record has changed",
            ));
        }
    }
    store(tx, name, record);
    Ok(())
}

/// Returns the record for a mirror that was created after the backup from which the cluster was restored.
fn revive(
    view: &StoreView,
    name: &str,
    stored: Option<&Mirror>,
    node: &NodeId,
    known: &Mirror,
) -> Option<Mirror> {
    let is_newer = stored.is_none_or(|it| {
        it.id != known.id && it.phase == MirrorPhase::Ended && it.generation < known.generation
    });
    let is_free =
        known.number < mirror::MAX_MIRRORS && mirror::all(view).all(|it| it.1.number != known.number);
    let is_only = view.nodes().all(|it| {
        it.id == *node
            || known.copy_on(&it.id).is_some()
            || is_lost(view, &it.id)
            || !volumes::reports(it, name)
    });
    (is_newer && is_free && is_only).then(|| Mirror {
        attested: [node.clone()].into(),
        ..known.clone()
    })
}
