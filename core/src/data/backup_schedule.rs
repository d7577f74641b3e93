//! Decides when a backup or a check is due, and records the results. Used for volumes and for the cluster.
//!
//! Schedules use wall time, because the age of a backup includes the time in which the cluster was down.

use crate::model::{Backup, BackupPolicy, BackupStatus, CronSchedule, WallTime};
use std::time::Duration;

/// The delay before a failed backup is retried. It doubles with every failure, up to the policy's interval.
const FIRST_RETRY: Duration = Duration::from_secs(60);

/// The shortest time by which a backup must be overdue to count as late. It allows for the backup's duration.
const MIN_GRACE: Duration = Duration::from_secs(60);

/// The interval between checks of a repository that receives scheduled backups.
const CHECK_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// The percentage of the data that a scheduled check reads.
pub const CHECK_PERCENT: u8 = 10;

impl BackupPolicy {
    pub fn is_scheduled(&self) -> bool {
        self.every.is_some() || self.cron.is_some()
    }

    /// Replaces the schedule by an interval or a cron expression, if one is given. An interval of 0 removes it.
    pub fn set_schedule(&mut self, every: Option<Duration>, cron: Option<String>, timezone: Option<String>) {
        if every.is_some() || cron.is_some() {
            let timezone = timezone.or(self.cron.take().and_then(|old| old.timezone));
            self.cron = cron.map(|expression| CronSchedule { expression, timezone });
            self.every = every.filter(|every| !every.is_zero());
        }
    }

    /// Returns the mean time between the next scheduled backups.
    pub(crate) fn period(&self, now: WallTime) -> Option<Duration> {
        /// Enough to even out a schedule such as "on working days".
        const SAMPLES: u32 = 10;
        Some(
            self.time_until(now, SAMPLES + 1)?
                .saturating_sub(self.time_until(now, 1)?)
                / SAMPLES,
        )
    }

    /// Returns the time from `start` until the `count`th scheduled backup after it.
    fn time_until(&self, start: WallTime, count: u32) -> Option<Duration> {
        let Some(cron) = &self.cron else {
            return Some(self.every?.saturating_mul(count));
        };
        let calendar = cron.calendar().ok()?;
        Some(
            (0..count)
                .try_fold(start, |time, _| calendar.next_after(time))?
                .since(start),
        )
    }
}

impl BackupStatus {
    /// Returns the status of a schedule that begins now.
    pub fn starting(now: WallTime) -> Self {
        Self {
            attempted_at: now,
            checked_at: now,
            ..Self::default()
        }
    }

    /// Returns whether a scheduled backup should start. The first one in a store is due at once.
    pub fn is_due(&self, policy: &BackupPolicy, now: WallTime) -> bool {
        let Some(every) = policy.time_until(self.attempted_at, 1) else {
            return false;
        };
        if self.failures > 0 {
            let backoff = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(self.failures - 1));
            return has_passed(self.attempted_at, backoff.min(every), now);
        }
        let last = if self.store == policy.store {
            self.last.as_ref()
        } else {
            None
        };
        // Measure from the end of the attempt: a backup that takes longer than the interval must not run
        // continuously, and the node's clock may differ from the leader's.
        last.is_none() || self.has_unsaved_restore() || has_passed(self.attempted_at, every, now)
    }

    /// Returns whether a restore has installed other data than the newest backup's. Only a backup makes that known
    /// to a cluster that is rebuilt from the store.
    pub(crate) fn has_unsaved_restore(&self) -> bool {
        self.restored
            .as_ref()
            .zip(self.last.as_ref())
            .is_some_and(|(point, last)| point.backup != last.id)
    }

    /// Returns whether the backups need a user's attention.
    pub fn has_problem(&self) -> bool {
        self.late
            || self.stalled
            || self.failures > 0
            || !self.check_error.is_empty()
            || !self.retention_error.is_empty()
    }

    /// Returns whether the newest backup is overdue by more than one interval.
    pub fn is_late(&self, policy: &BackupPolicy, now: WallTime) -> bool {
        let since = match &self.last {
            Some(last) if self.failures > 0 => last.time,
            Some(_) => self.attempted_at,
            // No repository has been checked yet, so this is when the schedule began.
            None => self.checked_at,
        };
        let times = policy.time_until(since, 1).zip(policy.time_until(since, 2));
        times.is_some_and(|(first, second)| now.since(since) > second.max(first.saturating_add(MIN_GRACE)))
    }

    pub fn is_check_due(&self, policy: &BackupPolicy, now: WallTime) -> bool {
        let has_repository = self.last.is_some() && self.store == policy.store;
        policy.is_scheduled() && has_repository && has_passed(self.checked_at, CHECK_INTERVAL, now)
    }

    pub fn record_success(&mut self, store: &str, backup: Backup, now: WallTime) {
        self.last = Some(backup);
        store.clone_into(&mut self.store);
        self.attempted_at = now;
        self.error.clear();
        self.failures = 0;
        self.late = false;
        self.stalled = false;
        self.restored = None;
    }

    pub fn record_failure(&mut self, error: &str, now: WallTime) {
        self.attempted_at = now;
        error.clone_into(&mut self.error);
        self.stalled = false;
        self.failures = self.failures.saturating_add(1);
    }

    /// Records a check. `error` is empty if the repository is intact.
    pub fn record_check(&mut self, error: &str, now: WallTime) {
        self.checked_at = now;
        error.clone_into(&mut self.check_error);
        self.stalled = false;
    }
}

/// Returns whether `interval` has passed since `start`. A clock that was set back by more than the interval
/// does not suspend the schedule.
fn has_passed(start: WallTime, interval: Duration, now: WallTime) -> bool {
    now.since(start) >= interval || start.since(now) > interval
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(number: i64) -> WallTime {
        WallTime((1_000_000 + number) * 60_000_000_000)
    }

    fn hourly() -> BackupPolicy {
        BackupPolicy {
            every: Some(Duration::from_secs(3600)),
            ..BackupPolicy::new("far".to_owned())
        }
    }

    fn backed_up() -> BackupStatus {
        let mut status = BackupStatus::starting(minute(0));
        let backup = Backup {
            time: minute(0),
            ..Backup::default()
        };
        status.record_success("far", backup, minute(0));
        status
    }

    #[test]
    fn a_cron_schedule_is_due_at_its_next_time_and_late_at_the_one_after() {
        let hour = |count: i64| WallTime(count * 3_600_000_000_000);
        let cron = CronSchedule {
            expression: "0 3 * * *".to_owned(),
            timezone: Some("Europe/Berlin".to_owned()),
        };
        let policy = BackupPolicy {
            cron: Some(cron),
            ..BackupPolicy::new("far".to_owned())
        };
        let mut status = BackupStatus::default();
        status.record_success("far", Backup::default(), hour(12));
        let states = [25, 26, 50, 51].map(|at| {
            (
                status.is_due(&policy, hour(at)),
                status.is_late(&policy, hour(at)),
            )
        });
        assert_eq!(
            states,
            [(false, false), (true, false), (true, false), (true, true)]
        );
    }

    #[test]
    fn first_backup_in_a_store_is_due_at_once() {
        let status = BackupStatus::starting(minute(0));
        assert!(status.is_due(&hourly(), minute(0)));
        assert!(!status.is_due(&BackupPolicy::new("far".to_owned()), minute(0)));
        let elsewhere = BackupPolicy {
            store: "near".to_owned(),
            ..hourly()
        };
        assert!(backed_up().is_due(&elsewhere, minute(1)));
    }

    #[test]
    fn next_backup_is_due_after_the_interval_or_a_clock_jump() {
        let due = [-61, -1, 59, 60].map(|now| backed_up().is_due(&hourly(), minute(now)));
        assert_eq!(due, [true, false, false, true]);
    }

    #[test]
    fn retries_back_off_up_to_the_interval() {
        let mut status = backed_up();
        let delays = [(); 8].map(|()| {
            status.record_failure("refused", minute(0));
            (0..).find(|now| status.is_due(&hourly(), minute(*now))).unwrap()
        });
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn failed_attempts_do_not_postpone_lateness() {
        for mut status in [backed_up(), BackupStatus::starting(minute(0))] {
            status.record_failure("refused", minute(119));
            assert!(!status.is_late(&hourly(), minute(120)));
            assert!(status.is_late(&hourly(), minute(121)));
        }
    }
}
