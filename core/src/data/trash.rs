//! The rules of the nodes' trash: how long a deleted volume stays, which one a short disk gives up first, and which ones come back.

use crate::{
    model::{
        DataName, DeletedVolume, NodeId, Service, UserRights, VolumeSlot, WallTime, calendar::format_utc,
    },
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, format},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// How long a server keeps a deleted volume by default. A week covers a weekend and the first look at a weekly report.
pub const DEFAULT_PERIOD: Duration = DAY.saturating_mul(7);

/// The use of a disk, in percent, at which its trash is emptied. Images are collected from 85, and a restore keeps 5 free.
pub const SHORT_DISK_PERCENT: u64 = 93;

/// Volumes of the same writer that were deleted within this time count as deleted together.
const SAME_DELETION: Duration = Duration::from_secs(60);

/// Maximum number of candidates that an error lists.
const MAX_LISTED: usize = 10;

/// A deleted volume, and the node that keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashEntry {
    pub node: NodeId,
    pub hostname: String,
    pub volume: DeletedVolume,
}

/// Returns how long the cluster's nodes keep a deleted volume. `is_development` is set for the cluster of `shoal dev up`.
pub fn period(view: &StoreView, is_development: bool) -> Duration {
    let chosen = view.cluster().and_then(|cluster| cluster.spec.trash_period);
    chosen.unwrap_or(default_period(is_development))
}

/// Returns the period of a cluster that has not chosen one.
pub fn default_period(is_development: bool) -> Duration {
    if is_development { DAY } else { DEFAULT_PERIOD }
}

/// Returns a time after which no node has a volume that was deleted at its start. The extra day allows for the nodes' clocks.
pub(crate) fn longest_stay(view: &StoreView) -> Duration {
    period(view, false).saturating_add(DAY)
}

impl TrashEntry {
    /// Returns whether the node can bring the volume back by itself. The cluster keeps no record of an anonymous volume that
    /// belongs to no replica, and it cannot store the operation before an upgrade is finalised.
    pub fn returns_without_operation(&self, view: &StoreView) -> bool {
        let volume = &self.volume;
        let name = volume.restored_name();
        let is_untracked = volume.is_anonymous && VolumeSlot::of_volume(name).is_none();
        is_untracked || (view.version() < format::KEPT_DATA && !DataName::Volume(name).exists(view))
    }
}

impl DeletedVolume {
    pub fn has_expired(&self, period: Duration, now: WallTime) -> bool {
        now.since(self.deleted_at) >= period
    }

    /// Returns whether a user means this volume by `reference`, which is a name or an id.
    pub fn is_named(&self, reference: &str) -> bool {
        self.id == reference || self.name == reference || self.replica_volume.as_deref() == Some(reference)
    }

    /// Returns the name under which the volume's tasks will find it.
    pub fn restored_name(&self) -> &str {
        self.replica_volume.as_deref().unwrap_or(&self.name)
    }

    pub fn is_visible_to(&self, rights: &UserRights) -> bool {
        rights.views_everything() || (!self.stack.is_empty() && rights.has_stack(&self.stack))
    }
}

/// Returns the volumes in the order in which a short disk gives them up: the anonymous ones, oldest first, and then always the
/// oldest of the stack that has the most left. One stack's deletions therefore cannot push out another's.
pub fn eviction_order(mut volumes: Vec<DeletedVolume>) -> Vec<DeletedVolume> {
    volumes.sort_by_key(|volume| volume.deleted_at);
    let (mut order, named): (Vec<_>, Vec<_>) = volumes.into_iter().partition(|volume| volume.is_anonymous);
    let mut by_stack = BTreeMap::<String, VecDeque<DeletedVolume>>::new();
    for volume in named {
        by_stack
            .entry(volume.stack.clone())
            .or_default()
            .push_back(volume);
    }
    // A volume's turn comes when its stack's remaining size, including itself, is the largest.
    let mut ranked = Vec::new();
    for queue in by_stack.into_values() {
        let mut remaining: u64 = queue.iter().map(|volume| volume.size).sum();
        for volume in queue {
            let size = volume.size;
            ranked.push((std::cmp::Reverse(remaining), volume));
            remaining -= size;
        }
    }
    ranked.sort_by_key(|(remaining, volume)| (*remaining, volume.deleted_at));
    order.extend(ranked.into_iter().map(|(_, volume)| volume));
    order
}

/// Returns the only entry that `reference` means.
pub fn find<'a>(entries: &'a [TrashEntry], reference: &str) -> Result<&'a TrashEntry, Rejection> {
    let mut found = Vec::from_iter(entries.iter().filter(|entry| entry.volume.is_named(reference)));
    found.sort_by_key(|entry| std::cmp::Reverse(entry.volume.deleted_at));
    match found.as_slice() {
        [only] => Ok(only),
        [] => Err(Rejection::new(
            RejectionCode::NotFound,
            format!("the trash has no volume {reference:?}"),
        )
        .with_hint("see `shoal volume ls --deleted`, or restore a backup with `shoal volume restore`")),
        several => {
            let listed = several.iter().take(MAX_LISTED).map(|entry| {
                let time = format_utc(entry.volume.deleted_at);
                format!("{} (on {}, deleted {time})", entry.volume.id, entry.hostname)
            });
            let message = format!(
                "the trash has {} volumes named {reference}: {}",
                several.len(),
                Vec::from_iter(listed).join(", ")
            );
            Err(Rejection::new(RejectionCode::Conflict, message).with_hint(
                "choose one with `shoal volume undelete ID`; `shoal volume ls --deleted` shows their sizes",
            ))
        }
    }
}

/// Returns the chosen entries in the groups that come back together, each with the other volumes that their writers lost at the
/// same time. A database must not get its old files with a new log.
pub fn groups<'a>(entries: &'a [TrashEntry], chosen: &[&'a TrashEntry]) -> Vec<Vec<&'a TrashEntry>> {
    let mut taken = BTreeSet::new();
    let mut groups = Vec::new();
    for first in chosen {
        if !taken.insert(&first.volume.id) {
            continue;
        }
        let mut group = vec![*first];
        let mut next = 0;
        while let Some(&member) = group.get(next) {
            // The user's choice among several volumes of one name takes precedence.
            for other in chosen.iter().copied().chain(entries) {
                let has_name =
                    |entry: &&TrashEntry| entry.volume.restored_name() == other.volume.restored_name();
                if belongs_with(member, other)
                    && !group.iter().any(has_name)
                    && taken.insert(&other.volume.id)
                {
                    group.push(other);
                }
            }
            next += 1;
        }
        groups.push(group);
    }
    groups
}

fn belongs_with(one: &TrashEntry, other: &TrashEntry) -> bool {
    let [earlier, later] = [
        one.volume.deleted_at.min(other.volume.deleted_at),
        one.volume.deleted_at.max(other.volume.deleted_at),
    ];
    let mut writers = one.volume.writers.iter();
    one.node == other.node
        && later.since(earlier) <= SAME_DELETION
        && writers.any(|(service, number)| other.volume.writers.get(service) == Some(number))
}

/// Describes what becomes of the anonymous volumes of services that are removed.
pub fn notes_of_removal<'a>(view: &StoreView, services: impl Iterator<Item = &'a Service>) -> Vec<String> {
    let deleting = services.filter(|service| !service.spec.task.container.keeps_files());
    let volumes = deleting.flat_map(|service| super::volumes::anonymous::of_service(view, service));
    let describe = |name| {
        format!(
            "the anonymous volume {name} goes to the trash; `shoal volume undelete {name}` brings it back"
        )
    };
    volumes.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(id: &str, stack: &str, second: i64, size: u64) -> DeletedVolume {
        DeletedVolume {
            id: id.to_owned(),
            name: id.trim_end_matches(char::is_numeric).to_owned(),
            deleted_at: WallTime(second * 1_000_000_000),
            size,
            is_anonymous: stack.is_empty(),
            stack: stack.to_owned(),
            ..DeletedVolume::default()
        }
    }

    fn written_by(service: &str, mut volume: DeletedVolume) -> TrashEntry {
        volume.writers.insert(service.to_owned(), 1);
        TrashEntry {
            node: NodeId::LOWEST,
            hostname: "n1".to_owned(),
            volume,
        }
    }

    #[test]
    fn a_short_disk_gives_up_anonymous_volumes_and_then_the_oldest_of_the_largest_stack() {
        let volumes = vec![
            deleted("small", "shop", 1, 30),
            deleted("ci3", "ci", 4, 20),
            deleted("ci1", "ci", 2, 20),
            deleted("ci2", "ci", 3, 20),
            deleted("cache", "", 9, 1),
        ];
        let order = Vec::from_iter(eviction_order(volumes).into_iter().map(|volume| volume.id));
        assert_eq!(order, ["cache", "ci1", "ci2", "small", "ci3"]);
    }

    #[test]
    fn a_name_with_several_volumes_is_refused_with_their_ids() {
        let entries = ["db1", "db2"].map(|id| written_by("shop_db", deleted(id, "shop", 1, 1)));
        let message = find(&entries, "db").unwrap_err().message;
        assert!(
            message.contains("db1 (on n1") && message.contains("db2 (on n1"),
            "{message}"
        );
        assert_eq!(find(&entries, "db2").unwrap().volume.id, "db2");
        assert_eq!(find(&entries, "other").unwrap_err().code, RejectionCode::NotFound);
    }

    #[test]
    fn the_volumes_that_a_writer_lost_at_once_come_back_together() {
        let entries = [
            written_by("shop_db", deleted("wal1", "shop", 10, 1)),
            written_by("shop_db", deleted("data2", "shop", 500, 1)),
            written_by("shop_db", deleted("wal2", "shop", 501, 1)),
            written_by("shop_web", deleted("uploads2", "shop", 501, 1)),
        ];
        let found = groups(&entries, &[&entries[1]]);
        assert_eq!(found, [[&entries[1], &entries[2]]]);
    }
}
