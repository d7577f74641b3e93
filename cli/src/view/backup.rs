//! Renders backup stores, backups, the cluster's volumes and operations on them.

use crate::{
    output::{Column, Listing, one_line},
    units::{ago, human_size, rfc3339},
};
use anyhow::Result;
use shoal_api::v1::{self, VolumeState};
use shoal_core::model::{
    Backup, BackupPolicy, BackupStatus, BackupStore, OperationKind, OperationStep, Repository, StoreLocation,
    VolumeOperation, WallTime,
};

/// The length at which restic, too, shows a snapshot's ID.
const SHORT_ID_CHARS: usize = 8;

const STORE_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("URL", "URL"),
    Column::new("Endpoint", "ENDPOINT"),
    Column::new("Access", "ACCESS"),
];

const BACKUP_COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Time", "TIME"),
    Column::new("Age", "AGE"),
    Column::new("Node", "NODE"),
    Column::new("Size", "SIZE"),
    Column::new("Added", "ADDED"),
    Column::new("Notes", "NOTES"),
    Column::hidden("Cluster", "CLUSTER"),
    Column::hidden("DataID", "DATA ID"),
    Column::hidden("Predecessor", "PREDECESSOR"),
];

const STORED_VOLUME_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Replica", "REPLICA"),
    Column::new("Backups", "BACKUPS"),
    Column::new("LastBackup", "LAST BACKUP"),
    Column::new("Node", "NODE"),
    Column::new("Size", "SIZE"),
    Column::new("Error", "ERROR"),
    Column::hidden("Repository", "REPOSITORY"),
];

const VOLUME_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Replica", "REPLICA"),
    Column::new("Node", "NODE"),
    Column::new("Status", "STATUS"),
    Column::new("Size", "SIZE"),
    Column::new("Users", "USED BY"),
    Column::new("Backup", "BACKUP"),
    Column::hidden("LastBackup", "LAST BACKUP"),
    Column::hidden("Policy", "POLICY"),
    Column::hidden("DataID", "DATA ID"),
    Column::new("Standby", "STANDBY"),
    Column::new("Mirror", "MIRROR"),
];

pub(crate) fn store_listing(stores: &[BackupStore]) -> Listing {
    let mut listing = Listing::new(STORE_COLUMNS);
    for store in stores {
        let endpoint = match &store.location {
            StoreLocation::Folder(_) => "",
            StoreLocation::S3(bucket) => &bucket.endpoint,
        };
        let access = if store.read_only {
            "read-only"
        } else {
            "read-write"
        };
        listing.push(vec![
            store.name.as_str().into(),
            store.location.to_string().into(),
            endpoint.into(),
            access.into(),
        ]);
    }
    listing
}

/// Returns the repository as restic's `--repo` expects it.
pub(crate) fn restic_address(repository: &Repository) -> String {
    match &repository.location {
        StoreLocation::Folder(_) => repository.to_string(),
        StoreLocation::S3(bucket) => {
            repository
                .to_string()
                .replacen("s3:/", &format!("s3:{}", bucket.endpoint), 1)
        }
    }
}

pub(crate) fn backup_listing(listed: v1::ListBackupsResponse, now: WallTime, no_trunc: bool) -> Listing {
    let mut listing = Listing::new(BACKUP_COLUMNS);
    for backup in listed.backups.into_iter().map(Backup::from) {
        let lineage = backup.lineage.as_deref();
        let is_intact = backup.damage.is_empty();
        let notes = [
            (!is_intact).then_some("damaged"),
            backup.pinned.then_some("pinned"),
            // The cluster backups of older releases, with generation 0, only count as requested.
            (backup.generation > 0 && lineage.is_some_and(|it| it.requested_at.is_some()))
                .then_some("manual"),
            listed.inherited.contains(&backup.id).then_some("inherited"),
            listed.foreign.contains(&backup.id).then_some("other history"),
        ];
        let cells = [
            Some(if no_trunc {
                backup.id.clone()
            } else {
                short_id(&backup)
            }),
            is_intact.then(|| rfc3339(backup.time)),
            is_intact.then(|| ago(backup.time, now)),
            Some(backup.host.clone()),
            is_intact.then(|| human_size(backup.size)),
            is_intact.then(|| human_size(backup.added)),
            Some(Vec::from_iter(notes.into_iter().flatten()).join(", ")),
            lineage.map(|it| it.writer.cluster.to_string()),
            lineage.and_then(|it| it.data.as_ref()).map(ToString::to_string),
            lineage.map(|it| it.predecessor.clone()),
        ];
        listing.push(
            cells
                .into_iter()
                .map(|cell| cell.unwrap_or_default().into())
                .collect(),
        );
    }
    listing
}

pub(crate) fn stored_volume_listing(volumes: Vec<v1::StoredVolume>) -> Listing {
    let mut listing = Listing::new(STORED_VOLUME_COLUMNS);
    for volume in volumes {
        let newest = volume.newest.map(Backup::from);
        let (time, host, size) = newest
            .map(|it| (rfc3339(it.time), it.host, human_size(it.size)))
            .unwrap_or_default();
        let name = if volume.name.is_empty() {
            volume.repository.clone()
        } else {
            volume.name
        };
        listing.push(vec![
            name.into(),
            volume.replica.to_string().into(),
            volume.backups.to_string().into(),
            time.into(),
            host.into(),
            size.into(),
            volume.error.into(),
            volume.repository.into(),
        ]);
    }
    listing
}

pub(crate) fn volume_listing(volumes: Vec<v1::VolumeSummary>, now: WallTime) -> Result<Listing> {
    let mut listing = Listing::new(VOLUME_COLUMNS);
    for volume in volumes {
        let state = match (OperationKind::try_from(volume.operation()), volume.state()) {
            (Ok(kind), _) => format!("{} in progress", kind.name()),
            (_, VolumeState::Unreachable) => "node down".to_owned(),
            (_, VolumeState::Missing) if volume.mirror.as_ref().is_some_and(|it| !it.is_stuck) => {
                "starting".to_owned()
            }
            (_, VolumeState::Missing) => "missing".to_owned(),
            (_, VolumeState::Removed) => "removed".to_owned(),
            (_, VolumeState::Available | VolumeState::Unspecified) => "available".to_owned(),
        };
        let status = BackupStatus::try_from(volume.backup.unwrap_or_default())?;
        let policy = volume.policy.map(BackupPolicy::try_from).transpose()?;
        listing.push(vec![
            volume.name.into(),
            Some(volume.replica)
                .filter(|number| *number > 0)
                .map(|number| number.to_string())
                .unwrap_or_default()
                .into(),
            volume.hostname.into(),
            state.into(),
            volume.size.map(human_size).unwrap_or_default().into(),
            volume.users.join(",").into(),
            backup_status(&status, policy.is_some(), now).into(),
            status
                .last
                .map(|backup| rfc3339(backup.time))
                .unwrap_or_default()
                .into(),
            policy.as_ref().map(describe_policy).unwrap_or_default().into(),
            volume.data.into(),
            volume
                .mirror
                .as_ref()
                .map(|it| it.standby.clone())
                .unwrap_or_default()
                .into(),
            volume
                .mirror
                .map(|it| {
                    format!(
                        "{}; {}% of {} used",
                        it.status,
                        it.used_percent,
                        shoal_core::model::Bytes(it.size)
                    )
                })
                .unwrap_or_default()
                .into(),
        ]);
    }
    Ok(listing)
}

/// Describes the age of the newest backup, followed by any problems.
pub(crate) fn backup_status(status: &BackupStatus, has_policy: bool, now: WallTime) -> String {
    let has_attempt = has_policy || status.failures > 0;
    let age = status.last.as_ref().map(|backup| ago(backup.time, now));
    let parts = [
        age.or_else(|| has_attempt.then(|| "none yet".to_owned())),
        status.late.then(|| "late".to_owned()),
        status
            .stalled
            .then(|| "stalled: the store is not responding".to_owned()),
        (!status.retention_error.is_empty())
            .then(|| format!("old backups were not removed: {}", status.retention_error)),
        (status.failures > 0).then(|| format!("failed {}: {}", ago(status.attempted_at, now), status.error)),
        (!status.check_error.is_empty()).then(|| format!("check failed: {}", status.check_error)),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("; ")
}

fn describe_policy(policy: &BackupPolicy) -> String {
    let cron = policy
        .cron
        .as_ref()
        .map_or("on request".to_owned(), |cron| format!("at {cron}"));
    let every = policy
        .every
        .map_or(cron, |every| format!("every {}s", every.as_secs()));
    let excluded = match policy.exclude.as_slice() {
        [] => String::new(),
        patterns => format!(", exclude {}", patterns.join(" ")),
    };
    format!(
        "to {} {every}, keep {}, {}{excluded}",
        policy.store,
        policy.keep.to_rules(),
        policy.consistency.name()
    )
}

pub(crate) fn operation_subject(operation: &VolumeOperation) -> String {
    Vec::from_iter(operation.volumes.iter().map(|volume| volume.name.as_str())).join(", ")
}

/// Describes what a running operation is doing.
pub(crate) fn operation_status(operation: &VolumeOperation, progress: &v1::AwaitOperationResponse) -> String {
    let activity = match operation.step {
        OperationStep::Stopping if operation.volumes.iter().all(|volume| volume.source.is_none()) => {
            "verified".to_owned()
        }
        OperationStep::Stopping if operation.kind == OperationKind::Restore => {
            "stopping its tasks".to_owned()
        }
        OperationStep::Stopping => format!(
            "stopping its tasks for the last pass, which reads about {}",
            human_size(progress.remaining)
        ),
        OperationStep::Installing => format!("putting the copy in place on {}", progress.hostname),
        _ if progress.total > 0 => format!("{} of {}", human_size(progress.done), human_size(progress.total)),
        _ if progress.done > 0 => format!("{} so far", human_size(progress.done)),
        _ => format!("{} in progress", operation.kind.name()),
    };
    format!("{}: {activity}", operation_subject(operation))
}

/// Describes the result of a completed operation, with one line per volume.
pub(crate) fn operation_result(operation: &VolumeOperation, host: &str, now: WallTime) -> String {
    let lines = operation.volumes.iter().filter_map(|volume| {
        let store = volume.policy.as_ref().map_or("", |policy| policy.store.as_str());
        let result = match (operation.kind, &volume.backup) {
            (OperationKind::Backup, Some(backup)) => {
                format!(
                    "backup {} is in {store} ({}, of which {} were added)",
                    short_id(backup),
                    human_size(backup.size),
                    human_size(backup.added)
                )
            }
            (OperationKind::Restore, Some(backup)) => {
                let path = if volume.path.is_empty() {
                    String::new()
                } else {
                    format!(" {}", volume.path)
                };
                format!(
                    "restored{path} on {host} from backup {}, made {} ({}) on {}",
                    short_id(backup),
                    ago(backup.time, now),
                    rfc3339(backup.time),
                    backup.host
                )
            }
            (OperationKind::Restore, None) if volume.deleted.is_some() => match volume.source {
                Some(_) => format!(
                    "undeleted on {host}; the volume that had its name is in the trash, if it had files"
                ),
                None => format!("undeleted on {host}"),
            },
            (OperationKind::Restore, None) => format!("has no backup, and starts empty on {host}"),
            (OperationKind::Move, _) => format!("moved to {host}"),
            _ => return None,
        };
        Some(one_line(&format!("{}: {result}", volume.name)) + "\n")
    });
    lines.collect()
}

fn short_id(backup: &Backup) -> String {
    backup.id.chars().take(SHORT_ID_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{S3Bucket, SecretText};

    #[test]
    fn status_shows_the_last_good_backup_before_its_problems() {
        let hour = |number: i64| WallTime(number * 3_600_000_000_000);
        let mut status = BackupStatus::default();
        assert_eq!(
            [false, true].map(|has_policy| backup_status(&status, has_policy, hour(9))),
            ["", "none yet"]
        );
        status.record_success(
            "far",
            Backup {
                time: hour(4),
                ..Backup::default()
            },
            hour(4),
        );
        status.record_failure("the bucket refused the key", hour(7));
        status.late = true;
        assert_eq!(
            backup_status(&status, true, hour(9)),
            "5 hours ago; late; failed 2 hours ago: the bucket refused the key"
        );
    }

    #[test]
    fn restic_address_includes_the_endpoint() {
        let bucket = S3Bucket {
            endpoint: "https://s3.example.com".to_owned(),
            bucket: "b".to_owned(),
            prefix: "prod".to_owned(),
            ..S3Bucket::default()
        };
        let repository = Repository {
            location: StoreLocation::S3(bucket),
            path: "volumes/db/1".to_owned(),
            password: SecretText::default(),
            read_only: false,
        };
        assert_eq!(
            restic_address(&repository),
            "s3:https://s3.example.com/b/prod/volumes/db/1"
        );
    }
}
