//! Keeps an operator's request from deleting backups through a stack's policy.
//!
//! The check compares the policies that apply to each volume before and after the request. It therefore also covers a
//! policy that reaches a volume through a new mount, a stack's default or another stack.

use super::{Verdict, forbidden};
use crate::{
    data::volumes::coverage::{Coverage, CoveredData},
    model::{BackupPolicy, ClusterVolume, Retention},
    store::StoreView,
};
use std::time::Duration;

/// The shortest period of each retention rule in hours, in the order of `counts`.
const RULE_HOURS: [u64; 6] = [0, 1, 24, 7 * 24, 28 * 24, 365 * 24];

/// Rejects a request after which an existing backup could expire earlier.
pub(crate) fn check_retention(before: &StoreView, after: &StoreView) -> Verdict {
    let old = Coverage::of(before);
    let new = Coverage::of(after);
    if old == new {
        return Ok(());
    }
    for volume in before.cluster_volumes().filter(|volume| has_backups(volume)) {
        let name = &volume.name;
        if let Some(cause) = volume_threat(volume, &old.matching(name), &new.matching(name)) {
            let message = format!("{cause} could delete existing backups of volume {name}");
            return Err(forbidden(message).with_hint(
                "leave the backup policy as it was, or ask an administrator to deploy this change once",
            ));
        }
    }
    Ok(())
}

fn has_backups(volume: &ClusterVolume) -> bool {
    volume
        .replicas
        .values()
        .any(|it| it.backup.last.is_some() || !it.backup.store.is_empty())
}

fn volume_threat(
    volume: &ClusterVolume,
    old: &[&CoveredData<'_>],
    new: &[&CoveredData<'_>],
) -> Option<&'static str> {
    if old.is_empty() {
        return new
            .iter()
            .find_map(|it| threat(volume.ended_policy.as_ref(), it.policy));
    }
    // Any of several policies may be the one in effect. Only a pair that existed before is known to be harmless.
    let pairs = old.iter().flat_map(|was| new.iter().map(move |is| (was, is)));
    pairs
        .filter(|(was, is)| !(new.contains(was) && old.contains(is)))
        .find_map(|(was, is)| threat(Some(was.policy), is.policy))
}

/// Names the change by which `new` could expire a backup earlier than `old` would.
fn threat(old: Option<&BackupPolicy>, new: &BackupPolicy) -> Option<&'static str> {
    let BackupPolicy {
        store,
        keep,
        exclude,
        every: _,
        cron: _,
        consistency: _,
        max_pause: _,
        chunking: _,
    } = new;
    if keep.keeps_all() {
        return None;
    }
    let Some(old) = old.filter(|old| !old.keep.keeps_all()) else {
        return Some("adding `keep`");
    };
    [
        (*store != old.store, "applying `keep` to another store"),
        (
            counts(*keep)
                .into_iter()
                .zip(counts(old.keep))
                .any(|(is, was)| is < was),
            "a shorter `keep`",
        ),
        (fills_rules_sooner(old, new), "another schedule with `keep`"),
        (
            !exclude.is_empty() && *exclude != old.exclude,
            "another `exclude` with `keep`",
        ),
    ]
    .into_iter()
    .find_map(|(applies, cause)| applies.then_some(cause))
}

/// Returns whether new backups could displace the old ones sooner. Rules count only the periods that have a backup, so
/// this concerns `last` and any rule whose period is shorter than the old interval.
fn fills_rules_sooner(old: &BackupPolicy, new: &BackupPolicy) -> bool {
    if !new.is_scheduled() || (old.every, &old.cron) == (new.every, &new.cron) {
        return false;
    }
    // Even a cron expression of the same frequency starts an extra backup each time that it changes.
    let Some(was) = old.every else {
        return true;
    };
    let mut rules = counts(old.keep).into_iter().zip(RULE_HOURS);
    new.every.is_none_or(|is| is < was)
        && rules.any(|(count, hours)| count > 0 && Duration::from_secs(hours * 3600) < was)
}

fn counts(keep: Retention) -> [u32; 6] {
    let Retention {
        last,
        hourly,
        daily,
        weekly,
        monthly,
        yearly,
    } = keep;
    [last, hourly, daily, weekly, monthly, yearly]
}
