//! The flags of `cluster update` that schedule the cluster's backups, and the lines of `cluster info` about them.

use crate::{
    commands::now,
    failure::usage,
    units::{ago, human_duration, parse_duration, rfc3339},
};
use anyhow::Result;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{
    BackupPolicy, Chunking, ClusterSpec, ClusterStatus, Retention, syntax::backup::parse_retention,
};
use std::time::Duration;

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct BackupPolicyArgs {
    /// Backup store for the cluster's own backups
    #[arg(long, value_name = "STORE")]
    pub(super) backup_to: Option<String>,
    /// Interval between backups of the cluster; 0 for backups on request only
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) backup_every: Option<Duration>,
    /// Times of backups as a cron expression, such as "30 2 * * *"
    #[arg(long, value_name = "CRON", conflicts_with = "backup_every")]
    backup_cron: Option<String>,
    /// Time zone of --backup-cron (at first: UTC)
    #[arg(long, value_name = "ZONE", requires = "backup_cron")]
    backup_timezone: Option<String>,
    /// Backups of the cluster to keep, such as last=3,daily=7,weekly=4 (at first: all)
    #[arg(long, value_name = "RULES", value_parser = parse_retention)]
    pub(super) backup_keep: Option<Retention>,
    /// Stop backing up the cluster; existing backups stay in their store
    #[arg(long, conflicts_with_all = ["backup_to", "backup_every", "backup_cron", "backup_keep"])]
    pub(super) no_backup: bool,
}

impl BackupPolicyArgs {
    /// Returns the current policy with these flags applied.
    pub(super) fn apply(&self, current: Option<v1::BackupPolicy>) -> Result<Option<v1::BackupPolicy>> {
        if self.backup_to.is_none()
            && self.backup_every.is_none()
            && self.backup_cron.is_none()
            && self.backup_keep.is_none()
        {
            return Ok(if self.no_backup { None } else { current });
        }
        let mut policy = match (current, &self.backup_to) {
            (Some(current), _) => current.try_into()?,
            (None, Some(store)) => BackupPolicy {
                chunking: Chunking::Content,
                ..BackupPolicy::new(store.clone())
            },
            (None, None) => {
                return Err(usage(
                    "the cluster has no backup store yet: add --backup-to STORE",
                ));
            }
        };
        policy.store = self.backup_to.clone().unwrap_or(policy.store);
        policy.set_schedule(
            self.backup_every,
            self.backup_cron.clone(),
            self.backup_timezone.clone(),
        );
        policy.keep = self.backup_keep.unwrap_or(policy.keep);
        Ok(Some(policy.into()))
    }
}

/// Returns the lines about the hold and the backups. Those that do not apply are empty.
pub(super) fn rows(spec: &ClusterSpec, status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let backup = &status.backup;
    let now = now();
    let hold = status.hold.map(|hold| {
        let time = rfc3339(hold.backup_time);
        format!("restored from a backup of {time}; no task starts or ends until `shoal cluster resume`")
    });
    let policy = spec.backup.as_ref().map(|policy| {
        let every = policy
            .every
            .map(|every| format!("every {}", human_duration(every).to_lowercase()));
        let every = every
            .or(policy.cron.as_ref().map(|cron| format!("at {cron}")))
            .unwrap_or_else(|| "on request".to_owned());
        format!(
            "to store {}, {every}; keeping {}",
            policy.store,
            policy.keep.to_rules()
        )
    });
    let last = backup.last.as_ref();
    let last = last.map(|last| {
        format!(
            "{:.8} in store {}, {}",
            last.id,
            backup.store,
            ago(last.time, now)
        )
    });
    let failure = format!("failed {}: {}", ago(backup.attempted_at, now), backup.error);
    let check = format!(
        "the check failed {}: {}",
        ago(backup.checked_at, now),
        backup.check_error
    );
    let problems = [
        (backup.late, "the scheduled backup is late".to_owned()),
        (backup.stalled, "stalled: the store is not responding".to_owned()),
        (backup.failures > 0, failure),
        (!backup.check_error.is_empty(), check),
    ];
    let problems = problems
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text));
    let problems = problems.chain(status.backup_warnings.iter().cloned());
    let rows = [("On hold", hold), ("Backups", policy), ("Last backup", last)];
    let rows = rows
        .into_iter()
        .map(|(name, text)| (name, text.unwrap_or_default()));
    rows.chain(problems.map(|text| ("Backup alert", text))).collect()
}

/// Adds the hold, the backup policy and the results of backups to the JSON of `cluster info`.
pub(super) fn add_json(cluster: &mut Value, spec: &ClusterSpec, status: &ClusterStatus) {
    cluster["Hold"] = json!(status.hold.map(|hold| json!({
        "BackupTime": rfc3339(hold.backup_time), "RestoredAt": rfc3339(hold.restored_at),
    })));
    cluster["Spec"]["Backup"] = json!(spec.backup.as_ref().map(|policy| json!({
        "Store": policy.store, "Every": policy.every.map(|every| every.as_nanos()),
        "Cron": policy.cron.as_ref().map(ToString::to_string), "Keep": policy.keep.to_rules(),
    })));
    let backup = &status.backup;
    cluster["Backup"] = json!({
        "Last": backup.last.as_ref().map(|last| json!({
            "ID": last.id, "Store": backup.store, "Time": rfc3339(last.time), "Size": last.size,
        })),
        "Failures": backup.failures, "Error": backup.error, "Late": backup.late,
        "CheckError": backup.check_error, "Warnings": status.backup_warnings,
        "Stalled": backup.stalled, "RetentionError": backup.retention_error,
    });
}
