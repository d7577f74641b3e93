//! Finds the backup schedules that a request ends, and the backups that it lets expire earlier.

use super::{Finding, FindingCode, Transition};
use crate::{
    data::volumes::coverage::Coverage,
    model::{BackupPolicy, DataName},
    store::StoreView,
};
use std::collections::BTreeSet;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let old = Coverage::of(change.before);
    let new = Coverage::of(change.after);
    if old == new {
        return Vec::new();
    }
    let view = change.after;
    let is_covered = |name: &&str| {
        view.cluster_volume(name)
            .is_none_or(|volume| volume.policy.is_none())
    };
    let recorded = view.cluster_volumes().map(|volume| volume.name.as_str());
    let names = BTreeSet::from_iter(
        old.all()
            .iter()
            .chain(new.all())
            .map(|data| data.name.as_str())
            .chain(recorded),
    );
    let mut findings = Vec::new();
    for name in names.into_iter().filter(is_covered) {
        if old.matching(name) == new.matching(name) {
            continue;
        }
        let was = old.policy(change.before, name);
        let is = new.policy(view, name);
        let ended = change
            .before
            .cluster_volume(name)
            .and_then(|volume| volume.ended_policy.as_ref());
        findings.extend(ended_schedule(view, name, was.as_ref(), is.as_ref()));
        if let Some(is) = is {
            findings.extend(
                was.as_ref()
                    .or(ended)
                    .and_then(|was| shorter_retention(view, name, was, &is)),
            );
            findings.extend(other_store(&new, name, &is));
        }
    }
    findings
}

fn ended_schedule(
    view: &StoreView,
    name: &str,
    was: Option<&BackupPolicy>,
    is: Option<&BackupPolicy>,
) -> Option<Finding> {
    let store = &was.filter(|policy| policy.is_scheduled())?.store;
    let data = DataName::parse(name);
    let is_data = data.is_volume() || data.exists(view);
    (is_data && !is.is_some_and(BackupPolicy::is_scheduled)).then(|| {
        let message =
            format!("this ends the scheduled backups of {name}; the existing ones stay in store {store}");
        FindingCode::BackupsEnded.about(name, message)
    })
}

fn shorter_retention(view: &StoreView, name: &str, was: &BackupPolicy, is: &BackupPolicy) -> Option<Finding> {
    let mut replicas = view.cluster_volume(name)?.replicas.values();
    replicas.find(|replica| replica.backup.last.is_some())?;
    let needed = is.clone().retaining(was).keep;
    (needed != is.keep).then(|| {
        let remedy = if needed.keeps_all() {
            "leave `keep` out".to_owned()
        } else {
            format!("keep {}", needed.to_rules())
        };
        let message = format!(
            "the new policy deletes backups of {name} earlier than the present one; to prevent that, {remedy}"
        );
        FindingCode::RetentionShortened.about(name, message)
    })
}

fn other_store(coverage: &Coverage<'_>, name: &str, effective: &BackupPolicy) -> Option<Finding> {
    let ignored = coverage
        .matching(name)
        .into_iter()
        .find(|data| data.policy.store != effective.store)?;
    let message = format!(
        "{name} is backed up to store {} for another stack, and not to store {} of stack {}",
        effective.store, ignored.policy.store, ignored.stack
    );
    Some(FindingCode::NotBackedUp.about(name, message))
}
