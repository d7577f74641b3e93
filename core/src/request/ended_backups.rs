//! Handles the volumes that a request leaves without their stack's backup policy.

use super::{Response, transaction::Transaction, volume_record};
use crate::{
    data::volumes::{self, coverage::Coverage},
    store::{ObjectKey, StoreView},
};
use std::collections::BTreeSet;

/// Warns of the schedules that end, and records the policies that end, so that an operator may deploy them again.
pub(super) fn record(tx: &mut Transaction<'_>, response: &mut Response) {
    if !tx
        .changes()
        .any(|it| matches!(it.key(), ObjectKey::Stack(_) | ObjectKey::Service(_)))
    {
        return;
    }
    let (before, after) = (tx.base(), tx.view.clone());
    let (old, new) = (Coverage::of(before), Coverage::of(&after));
    if old == new {
        return;
    }
    if let Response::Service { warnings, .. } | Response::Stack { warnings, .. } = response {
        warnings.extend(ended_schedules(&after, &old, &new));
    }
    for volume in after
        .cluster_volumes()
        .filter(|volume| !volume.replicas.is_empty())
    {
        let was = old.matching(&volume.name);
        let ended = match (was.first(), new.matching(&volume.name).first()) {
            (None, None) => continue,
            (Some(first), None) if was.iter().all(|it| it.policy == first.policy) => {
                Some(first.policy.clone())
            }
            _ => None,
        };
        if ended != volume.ended_policy {
            volume_record::edit(tx, &volume.name, |volume| volume.ended_policy = ended);
        }
    }
}

fn ended_schedules(view: &StoreView, old: &Coverage<'_>, new: &Coverage<'_>) -> BTreeSet<String> {
    let is_data =
        |name: &str| !volumes::is_path(name) || view.nodes().any(|node| volumes::has(view, node, name));
    let is_unaffected = |name: &str| {
        view.cluster_volume(name)
            .is_some_and(|volume| volume.policy.is_some())
            || new.matching(name).iter().any(|it| it.policy.is_scheduled())
    };
    let ended = old
        .all()
        .iter()
        .filter(|it| it.policy.is_scheduled() && is_data(&it.name) && !is_unaffected(&it.name));
    ended
        .map(|it| {
            format!(
                "this ends the scheduled backups of {}; the existing ones stay in store {}",
                it.name, it.policy.store
            )
        })
        .collect()
}
