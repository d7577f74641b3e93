//! Lists, removes and checks backups.

use crate::{damage, error::Result, repository::Repository, snapshot};
use rustic_core::{CheckOptions, FileType, KeepOptions, PruneOptions, ReadSubsetOption, jiff::Zoned};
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
                    .remove_file(FileType::Snapshot, &decision.snapshot.id)?;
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

pub(crate) fn check(spec: &model::Repository, read_percent: u8) -> Result<()> {
    let repository = Repository::existing(spec)?;
    // A sample could miss the damage that an earlier job has found.
    let is_marked = damage::is_marked(spec)?;
    let read_percent = if is_marked { 100 } else { read_percent };
    let subset = match read_percent {
        100.. => ReadSubsetOption::All,
        percent => ReadSubsetOption::Percentage(percent.into()),
    };
    let options = CheckOptions::default()
        .read_data(read_percent > 0)
        .read_data_subset(subset);
    let results = repository.with(|open| open.check(options))?;
    if results.is_ok().is_ok() {
        return if is_marked { damage::clear(spec) } else { Ok(()) };
    }
    // Warnings are about packs of interrupted backups. rustic does not export the type of the level.
    let errors = results
        .0
        .iter()
        .filter(|(level, _)| format!("{level:?}") != "Warn");
    let errors: Vec<_> = errors.map(|(_, error)| error.to_string()).collect();
    let first = errors.first().map_or("", String::as_str);
    let detail = format!(
        "the check found {} error(s), starting with: {first}",
        errors.len()
    );
    Err(repository
        .backend
        .unless_vanished(repository.backend.damaged(&detail)))
}

/// Marks unused packs, and deletes those that were marked 23 hours ago. The delay protects a backup that runs
/// meanwhile, since there are no locks.
fn prune(repository: &Repository) -> Result<()> {
    let options = PruneOptions::default().fast_repack(true);
    repository.with(|open| open.prune(&options, open.prune_plan(&options)?))?;
    repository.backend.remove_abandoned()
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
