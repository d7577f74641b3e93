//! Lists and removes backups.

use crate::{error::Result, prune, repository::Repository, snapshot, survey::Survey};
use rustic_core::{FileType, KeepOptions, jiff::Zoned};
use shoal_core::model::{self, Backup, Retention};

pub(crate) fn list(spec: &model::Repository) -> Result<Vec<Backup>> {
    let Some(repository) = Repository::find(spec)? else {
        return Ok(Vec::new());
    };
    Ok(repository.snapshots()?.iter().map(snapshot::to_backup).collect())
}

pub(crate) fn retain(spec: &model::Repository, keep: Retention, description: Option<&str>) -> Result<()> {
    let Some(repository) = Repository::find(spec)? else {
        return Ok(());
    };
    if !keep.keeps_all() {
        let mut snapshots = repository.snapshots()?;
        snapshots.retain(|snapshot| description.is_none() || snapshot.description.as_deref() == description);
        let last = snapshots.last().map(|snapshot| snapshot.id);
        let decisions = repository.explain(keep_options(keep).apply(snapshots, &Zoned::now()))?;
        for decision in decisions {
            if !decision.keep && Some(decision.snapshot.id) != last {
                repository
                    .backend
                    .schedule_removal(FileType::Snapshot, &decision.snapshot.id);
            }
        }
    }
    prune(&repository)
}

/// Removes a backup without reading its snapshot, which may be damaged.
pub(crate) fn remove(spec: &model::Repository, backup: &str) -> Result<()> {
    let repository = Repository::existing(spec)?;
    let id = repository.snapshot_id(backup)?;
    repository.backend.remove_file(FileType::Snapshot, &id)?;
    prune(&repository)
}

/// Verifies the retained snapshots, and only then removes the others and their data.
fn prune(repository: &Repository) -> Result<()> {
    let retained = repository.with(|open| open.get_all_snapshots())?;
    let survey = Survey::of(repository, &retained, false)?.require_intact(repository)?;
    repository.backend.commit_removals()?;
    prune::run(repository, &retained, &survey)
}

fn keep_options(keep: Retention) -> KeepOptions {
    let count = |count: u32| i32::try_from(count).unwrap_or(i32::MAX);
    KeepOptions::default()
        .keep_last(count(keep.last))
        .keep_hourly(count(keep.hourly))
        .keep_daily(count(keep.daily))
        .keep_weekly(count(keep.weekly))
        .keep_monthly(count(keep.monthly))
        .keep_yearly(count(keep.yearly))
}
