//! Records the backup policy that a volume had before its owner's stack was removed or stopped mounting it.
//!
//! Its retention still applies to the backups that other stacks make, and an operator may deploy it again.

use super::{transaction::Transaction, volume_record};
use crate::{
    data::volumes::{coverage::Coverage, policy::Ownership},
    store::ObjectKey,
};

pub(super) fn record(tx: &mut Transaction<'_>) {
    if !tx
        .changes()
        .any(|change| matches!(change.key(), ObjectKey::Stack(_) | ObjectKey::Service(_)))
    {
        return;
    }
    let before = tx.base();
    let after = tx.view.clone();
    let old = Coverage::of(before);
    let new = Coverage::of(&after);
    if old == new {
        return;
    }
    for volume in after
        .cluster_volumes()
        .filter(|volume| !volume.replicas.is_empty())
    {
        let name = &volume.name;
        let [was, is] =
            [&old, &new].map(|coverage| coverage.matching(name).iter().map(|data| data.ownership).max());
        let has_returned = new
            .matching(name)
            .iter()
            .any(|data| Some(data.policy) == volume.ended_policy.as_ref());
        let ended = if is < was {
            old.policy(before, name)
        } else if is > was && (is > Some(Ownership::Reader) || has_returned) {
            None
        } else {
            continue;
        };
        if ended != volume.ended_policy {
            volume_record::edit(tx, name, |volume| volume.ended_policy = ended);
        }
    }
}
