//! Combines the backup policies that apply to the same data, and defines the cluster's default policy.

use super::{owners::has_prefix, writers::writable_mounts};
use crate::{
    model::{BackupPolicy, ContainerSpec, Retention, StackBackups, StackSpec, VolumeSlot, WallTime},
    review::data::is_system,
    store::StoreView,
};
use std::time::Duration;

/// The store that `cluster setup` creates, and that the default policy uses.
pub const DEFAULT_STORE: &str = "default";

/// How closely a stack is related to data that it mounts, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ownership {
    Reader,
    Writer,
    /// The volume has the stack's prefix.
    Owner,
}

impl Ownership {
    /// Classifies a container's mount of the data `name`, whose templates are unexpanded.
    pub(crate) fn of(stack: &str, container: &ContainerSpec, name: &str) -> Self {
        if has_prefix(name, stack) || VolumeSlot::of_volume(name).is_some() {
            Self::Owner
        } else if writable_mounts(container).any(|(data, _)| std::path::Path::new(data).starts_with(name)) {
            Self::Writer
        } else {
            Self::Reader
        }
    }
}

/// Returns the policy of a stack whose file has none.
pub fn default_policy() -> BackupPolicy {
    BackupPolicy {
        every: Some(Duration::from_secs(24 * 3600)),
        keep: Retention {
            last: 3,
            daily: 7,
            weekly: 4,
            monthly: 6,
            ..Retention::default()
        },
        ..BackupPolicy::new(DEFAULT_STORE.to_owned())
    }
}

/// Gives the default policy to a stack that has none. Returns whether its specs mount data that still has none. Any stack may
/// turn out to have data, in a volume that an image declares.
///
/// An operator may not add retention to data that has backups, so only an operator's new stack gets the policy.
pub fn offer_default(view: &StoreView, spec: &mut StackSpec, is_operator: bool) -> bool {
    keep_default(view, spec);
    let mut mounts = spec
        .services
        .values()
        .flat_map(|service| writable_mounts(&service.task.container));
    if spec.backups.default.is_some() {
        return false;
    }
    let has_data = mounts.any(|(data, _)| !is_system(data));
    let is_new = view
        .stack_by_name(&spec.name)
        .is_none_or(|stack| stack.spec.services.is_empty());
    let has_store = view
        .backup_store(DEFAULT_STORE)
        .is_some_and(|store| !store.read_only);
    spec.backups.default = (has_store && (is_new || !is_operator)).then(default_policy);
    has_data && spec.backups.default.is_none() && spec.backups.volumes.is_empty()
}

/// Keeps the default policy of the deployed stack, unless the spec has a policy of its own.
pub(crate) fn keep_default(view: &StoreView, spec: &mut StackSpec) {
    let deployed = view
        .stack_by_name(&spec.name)
        .and_then(|stack| stack.spec.backups.default.clone());
    let kept = deployed.filter(|policy| *policy == default_policy());
    spec.backups.default = spec.backups.default.take().or(kept);
}

/// Extends the retention of the policies that a rollback restores, so that they keep what the `current` ones keep.
pub(crate) fn keep_retention(restored: &mut StackBackups, current: &StackBackups) {
    let default = restored.default.clone();
    if let Some((policy, current)) = restored.default.as_mut().zip(current.default.as_ref()) {
        *policy = policy.clone().retaining(current);
    }
    let names = Vec::from_iter(restored.volumes.keys().chain(current.volumes.keys()).cloned());
    for name in names {
        let own = restored.volumes.get(&name);
        let pair = own
            .or(default.as_ref())
            .zip(current.volumes.get(&name).or(current.default.as_ref()));
        let extended = pair.map(|(policy, current)| policy.clone().retaining(current));
        if let Some(policy) = extended.filter(|policy| Some(policy) != own.or(restored.default.as_ref())) {
            restored.volumes.insert(name, policy);
        }
    }
}

/// Returns the policy of data that several stacks may mount. It has the settings of the closest one, the most frequent
/// schedule and every retention, including that of an owner that is down.
pub(crate) fn combine(
    view: &StoreView,
    name: &str,
    claims: &[(Ownership, &BackupPolicy)],
) -> Option<BackupPolicy> {
    let (_, closest) = claims
        .iter()
        .min_by_key(|(ownership, _)| std::cmp::Reverse(*ownership))?;
    let others = claims
        .iter()
        .map(|(_, policy)| *policy)
        .filter(|policy| policy != closest);
    let mut combined = BackupPolicy::clone(closest);
    for other in others.clone() {
        if interval(other) < interval(&combined) {
            (combined.every, combined.cron) = (other.every, other.cron.clone());
        }
    }
    let ended = view
        .cluster_volume(name)
        .and_then(|volume| volume.ended_policy.as_ref());
    Some(
        others
            .chain([*closest])
            .chain(ended)
            .fold(combined, BackupPolicy::retaining),
    )
}

impl BackupPolicy {
    /// Extends the retention until it reaches as far back as that of `other`. Rules count backups, so a more frequent
    /// schedule needs higher counts. Backups in another store are not affected.
    pub(crate) fn retaining(mut self, other: &Self) -> Self {
        if self == *other || self.store != other.store || self.keep.keeps_all() {
            return self;
        }
        if other.keep.keeps_all() {
            self.keep = other.keep;
            return self;
        }
        let own = interval(&self);
        let theirs = if other.is_scheduled() {
            interval(other)
        } else {
            own
        };
        let keep = &mut self.keep;
        let wanted = other.keep;
        for (count, wanted, hours) in [
            (&mut keep.last, wanted.last, 0),
            (&mut keep.hourly, wanted.hourly, 1),
            (&mut keep.daily, wanted.daily, 24),
            (&mut keep.weekly, wanted.weekly, 7 * 24),
            (&mut keep.monthly, wanted.monthly, 31 * 24),
            (&mut keep.yearly, wanted.yearly, 366 * 24),
        ] {
            let step = own.as_millis().max(hours * 3_600_000).max(1);
            let scaled = (u128::from(wanted) * theirs.as_millis()).div_ceil(step);
            *count = u32::try_from(scaled).unwrap_or(u32::MAX).max(wanted).max(*count);
        }
        self
    }
}

/// Returns the mean time between backups. It is measured from a fixed date, so that a combined policy does not vary.
fn interval(policy: &BackupPolicy) -> Duration {
    policy.period(WallTime::default()).unwrap_or(Duration::MAX)
}
