//! Manager metrics for the backups of volumes.

use super::page::{Labels, Page, number};
use shoal_core::{model::BackupStatus, store::StoreView};
use std::time::Duration;

pub(super) fn add(page: &mut Page, view: &StoreView) {
    add_mirrors(page, view);
    let replicas = view.cluster_volumes().flat_map(|volume| {
        let labels = |hostname: &str| vec![("volume", volume.name.clone()), ("node", hostname.to_owned())];
        volume
            .replicas
            .values()
            .map(move |replica| (labels(&replica.hostname), &replica.backup))
    });
    let replicas: Vec<(Labels, &BackupStatus)> = replicas.collect();
    let mut gauge = |name: &str, help: &str, value: fn(&BackupStatus) -> Option<f64>| {
        let values = replicas
            .iter()
            .filter_map(|(labels, status)| Some((labels.clone(), value(status)?)));
        page.gauges(name, help, values);
    };
    gauge(
        "shoal_volume_backup_time_seconds",
        "Unix time of the newest backup",
        |status| {
            let nanos = u64::try_from(status.last.as_ref()?.time.0).ok()?;
            Some(Duration::from_nanos(nanos).as_secs_f64())
        },
    );
    gauge(
        "shoal_volume_backup_size_bytes",
        "Size of the files in the newest backup",
        |status| Some(number(status.last.as_ref()?.size)),
    );
    gauge(
        "shoal_volume_backup_failures",
        "Failed backups since the last successful one",
        |status| Some(status.failures.into()),
    );
    gauge(
        "shoal_volume_backup_late",
        "Whether a scheduled backup is overdue",
        |status| Some(u8::from(status.late).into()),
    );
    gauge(
        "shoal_volume_backup_stalled",
        "Whether a job on the repository has stopped making progress",
        |status| Some(u8::from(status.stalled).into()),
    );
    gauge(
        "shoal_volume_backup_retention_failed",
        "Whether expired backups could not be removed",
        |status| Some(u8::from(!status.retention_error.is_empty()).into()),
    );
    gauge(
        "shoal_volume_backup_check_failed",
        "Whether the last check of the repository failed",
        |status| Some(u8::from(!status.check_error.is_empty()).into()),
    );
}

fn add_mirrors(page: &mut Page, view: &StoreView) {
    let mut gauge = |name: &str, help: &str, value: fn(&shoal_core::model::Mirror) -> f64| {
        page.gauges(
            name,
            help,
            shoal_core::data::mirror::all(view).map(|(name, it)| (vec![("volume", name.clone())], value(it))),
        );
    };
    gauge(
        "shoal_volume_mirror_in_sync",
        "Whether the standby has every write",
        |it| u8::from(it.in_sync).into(),
    );
    gauge("shoal_volume_mirror_size_bytes", "Size of the mirror", |it| {
        number(it.size)
    });
    gauge(
        "shoal_volume_mirror_used_ratio",
        "Used share of the mirror's space or inodes",
        |it| f64::from(it.primary.report.used_percent) / 100.0,
    );
}
