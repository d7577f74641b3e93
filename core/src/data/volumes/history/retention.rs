//! Decides which backups expire.

use super::{History, Relation, instant};
use crate::model::{Backup, Retention, WallTime};
use jiff::{Timestamp, tz::Offset};
use std::{collections::BTreeSet, time::Duration};

/// The minimum life of a backup that a user has requested.
const KEEP_REQUESTED: Duration = Duration::from_secs(7 * 24 * 3600);

const HOUR_NANOS: i64 = 3_600_000_000_000;

impl History {
    /// Returns the ids of the backups to remove. They are the history's own, and never include its newest.
    pub fn expired(&self, backups: &[Backup], keep: Retention, now: WallTime) -> Vec<String> {
        // After a restore, the user may still be looking for the right backup.
        if keep.keeps_all() || self.status.restored.is_some() {
            return Vec::new();
        }
        let mut own = self.members(backups);
        own.retain(|backup| self.relation(backup) == Relation::Own);
        // Requested backups must not displace the scheduled ones.
        let scheduled: Vec<_> = own
            .iter()
            .copied()
            .filter(|it| requested_at(it).is_none())
            .collect();
        let mut kept = &selected(&own, keep) | &selected(&scheduled, keep);
        // Backups of a volume that was emptied by mistake must not displace all of its data.
        kept.extend(
            own.iter()
                .copied()
                .rfind(|it| it.size > 0)
                .map(|it| it.id.as_str()),
        );
        own.retain(|backup| !kept.contains(backup.id.as_str()) && !self.protects(backup, now));
        own.into_iter().map(|backup| backup.id.clone()).collect()
    }

    /// Lets the instants expire that were kept for these volumes, which have just been backed up with this one.
    pub fn release_instants<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            self.shared.remove(name);
        }
    }

    fn protects(&self, backup: &Backup, now: WallTime) -> bool {
        backup.pinned
            || requested_at(backup).is_some_and(|time| now.since(time.max(backup.time)) < KEEP_REQUESTED)
            || self.shared.values().any(|shared| *shared == instant(backup))
    }
}

/// Returns when a user requested the backup. Older releases did not record that, so all their backups count.
fn requested_at(backup: &Backup) -> Option<WallTime> {
    backup
        .lineage
        .as_ref()
        .map_or(Some(backup.time), |it| it.requested_at)
}

/// Returns the ids that the rules select from backups that are sorted from oldest to newest.
fn selected<'a>(backups: &[&'a Backup], keep: Retention) -> BTreeSet<&'a str> {
    let newest_first = || backups.iter().rev().copied();
    let mut kept: Vec<_> = newest_first().take(keep.last as usize).collect();
    let counts = [keep.hourly, keep.daily, keep.weekly, keep.monthly, keep.yearly];
    for (rule, count) in counts.into_iter().enumerate() {
        let mut seen = BTreeSet::new();
        let newest_of_period = newest_first().filter(|it| seen.insert(periods(it.time)[rule]));
        // As in restic, a rule that has too few periods also keeps the oldest backup.
        kept.extend(
            newest_of_period
                .chain(backups.first().copied())
                .take(count as usize),
        );
    }
    kept.into_iter().map(|backup| backup.id.as_str()).collect()
}

/// Returns the numbers of the hour, day, week, month and year in UTC.
fn periods(time: WallTime) -> [i64; 5] {
    let hour = time.0.div_euclid(HOUR_NANOS);
    let day = hour.div_euclid(24);
    // Weeks begin on Monday, and day 0 was a Thursday.
    let week = (day + 3).div_euclid(7);
    let date = Offset::UTC.to_datetime(Timestamp::from_nanosecond(time.0.into()).unwrap_or_default());
    let year = i64::from(date.year());
    [hour, day, week, year * 12 + i64::from(date.month()), year]
}
