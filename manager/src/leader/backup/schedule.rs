//! Runs the cluster's scheduled backups and checks while this manager is the leader.
//!
//! The store has the schedule's state, so a new leader continues it. A job ends when its manager loses the
//! leadership.

use super::{ClusterBackups, Trigger, writable_store};
use crate::{
    driver::wall_now,
    leader::{LeaderTask, supervise},
};
use shoal_core::{
    data::backup_schedule::CHECK_PERCENT,
    error_chain,
    model::{BackupPolicy, BackupStatus, BackupStore, CLUSTER_REPOSITORY},
    request::BackupReport,
};
use shoal_data_protocol::Job;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The interval at which the schedule is compared with the clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a job whose result is not in the store, for example because the disk is full. The job would
/// otherwise be repeated at once.
const UNRECORDED_PAUSE: Duration = Duration::from_secs(60);

impl LeaderTask for ClusterBackups {
    const NAME: &'static str = "cluster-backups";

    async fn lead(&self, _term: u64) {
        tokio::join!(self.run_due_jobs(), self.report_lateness());
    }
}

impl ClusterBackups {
    /// Removes the staging directories of an earlier process, and then runs the schedule until it is dropped.
    pub(crate) fn run_schedule(self) -> impl Future<Output = ()> + Send {
        if let Err(error) = std::fs::remove_dir_all(&self.staging_root)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove the files of an interrupted backup");
        }
        supervise(&self.handle.clone(), self)
    }

    /// Returns the schedule, unless there is none or it is suspended by a hold or a read-only store.
    fn schedule(&self) -> Option<(BackupPolicy, BackupStatus, Arc<BackupStore>)> {
        let view = self.handle.view();
        let cluster = view.cluster()?;
        let policy = cluster.spec.backup.clone()?;
        let store = writable_store(&view, &policy.store).ok()?;
        Some((policy, cluster.status.backup.clone(), store))
    }

    async fn run_due_jobs(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            // A backup that a user has requested may make the scheduled one unnecessary.
            drop(self.store_lock.lock().await);
            let schedule = self.schedule();
            let has_failed = schedule
                .as_ref()
                .is_some_and(|(_, status, _)| !status.error.is_empty());
            self.handle.metrics().record_task(Self::NAME, !has_failed);
            let Some((policy, status, store)) = schedule else {
                continue;
            };
            if status.is_due(&policy, wall_now()) {
                if let Err(error) = self.back_up(&store.name, Trigger::Schedule).await {
                    let error = error_chain(&error);
                    tracing::warn!(store = store.name, error, "the cluster's backup failed");
                }
            } else if status.is_check_due(&policy, wall_now()) {
                self.check(&store).await;
            } else {
                continue;
            }
            let times = |status: &BackupStatus| (status.attempted_at, status.checked_at);
            if self
                .schedule()
                .is_some_and(|(_, now, _)| times(&now) == times(&status))
            {
                sleep(UNRECORDED_PAUSE).await;
            }
        }
    }

    async fn check(&self, store: &BackupStore) {
        let _guard = self.store_lock.lock().await;
        let job = Job::Check {
            repository: store.repository(CLUSTER_REPOSITORY),
            read_percent: CHECK_PERCENT,
        };
        let error = self.run_in(store, &job).await.err();
        let report = BackupReport::Checked(error.map(|error| error_chain(&error)).unwrap_or_default());
        self.record_or_log(store, report).await;
    }

    /// Runs beside the jobs, so that a hanging backup is reported as late too.
    async fn report_lateness(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some((policy, status, store)) = self.schedule()
                && !status.late
                && status.is_late(&policy, wall_now())
                && let Err(error) = self.record(&store.name, BackupReport::Late).await
            {
                tracing::warn!(%error, "cannot record that the cluster's backup is late");
                sleep(UNRECORDED_PAUSE).await;
            }
        }
    }
}
