//! Checks a repository: its structure, and then the content of some or all packs.
//!
//! rustic checks only the structure. Its `read_data` option panics if one of its threads that load directories takes
//! more than 100 ms to exit, which happens on a busy node or with a slow store.

use crate::{
    backend::file_name,
    damage,
    error::Result,
    progress,
    repository::{Indexed, Repository},
    survey::Survey,
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use rustic_core::{CheckOptions, DataId, FileType, Id, TreeId, repofile::SnapshotFile};
use shoal_core::model;
use std::collections::{HashMap, HashSet};

/// The packs that snapshots need, each with the blobs of file content that they need from it.
type UsedPacks = HashMap<Id, HashSet<DataId>>;

pub(crate) fn run(spec: &model::Repository, read_percent: u8) -> Result<()> {
    let repository = Repository::existing(spec)?;
    // A sample could miss the damage that an earlier job has found.
    let is_marked = damage::is_marked(&repository.backend)?;
    let read_percent = if is_marked { 100 } else { read_percent };
    let snapshots = repository.snapshots()?;
    Survey::of(&repository, &snapshots.readable, |_| false)?.require_intact(&repository)?;
    check_structure(&repository, roots(&snapshots.readable))?;
    if read_percent > 0 {
        check_content(&repository, &snapshots.readable, read_percent)?;
    }
    report(
        &repository,
        snapshots.damaged.into_iter().map(|(_, detail)| detail),
    )?;
    if is_marked { damage::clear(spec) } else { Ok(()) }
}

fn roots(snapshots: &[SnapshotFile]) -> Vec<TreeId> {
    snapshots.iter().map(|snapshot| snapshot.tree).collect()
}

fn check_structure(repository: &Repository, roots: Vec<TreeId>) -> Result<()> {
    let results = repository.with(|open| open.check_with_trees(CheckOptions::default(), roots))?;
    // Warnings are about packs of interrupted backups. rustic does not export the type of the level.
    let errors = results
        .0
        .iter()
        .filter(|(level, _)| format!("{level:?}") != "Warn")
        // An interrupted removal leaves the entries of unused packs behind.
        .filter(|(_, error)| !format!("{error:?}").contains("to_delete: true"));
    report(repository, errors.map(|(_, error)| error.to_string()))
}

fn check_content(repository: &Repository, snapshots: &[SnapshotFile], percent: u8) -> Result<()> {
    let indexed = repository.indexed()?;
    let used = used_packs(repository, &indexed, roots(snapshots))?;
    let sizes: HashMap<Id, u32> = repository.backend.files(FileType::Pack)?.into_iter().collect();
    let packs = used
        .keys()
        .map(|pack| (*pack, sizes.get(pack).copied().unwrap_or(0)));
    let corrupt: Vec<Option<Id>> = sample(packs.collect(), percent)
        .into_par_iter()
        .map(|(pack, size)| {
            let window = repository.backend.prefetch(pack, 0..size)?;
            let is_intact = window.is_intact_pack() && repository.are_intact(&indexed, &used[&pack])?;
            progress::advance(0);
            Ok((!is_intact).then_some(pack))
        })
        .collect::<Result<_>>()
        .map_err(|error| repository.backend.unless_vanished(error))?;
    let corrupt: HashSet<Id> = corrupt.into_iter().flatten().collect();
    if !corrupt.is_empty() {
        // The survey names the backups that need these packs.
        Survey::of(repository, snapshots, |pack| corrupt.contains(pack))?.require_intact(repository)?;
    }
    let describe = |pack| format!("the file {} is corrupt", file_name(FileType::Pack, pack));
    report(repository, corrupt.iter().map(describe))
}

/// Reads each directory once, however many snapshots share it.
fn used_packs(repository: &Repository, indexed: &Indexed, mut pending: Vec<TreeId>) -> Result<UsedPacks> {
    let mut used = UsedPacks::new();
    let mut visited: HashSet<TreeId> = HashSet::new();
    while let Some(tree) = pending.pop() {
        if !visited.insert(tree) {
            continue;
        }
        let entry = repository.explain(indexed.get_index_entry(&tree))?;
        used.entry(*entry.pack).or_default();
        for node in repository.explain(indexed.get_tree(&tree))?.nodes {
            pending.extend(node.subtree);
            for blob in node.content.into_iter().flatten() {
                let entry = repository.explain(indexed.get_index_entry(&blob))?;
                used.entry(*entry.pack).or_default().insert(blob);
            }
        }
    }
    Ok(used)
}

/// Chooses random packs until their sizes exceed `percent` of the total.
fn sample(mut packs: Vec<(Id, u32)>, percent: u8) -> Vec<(Id, u32)> {
    let total: u64 = packs.iter().map(|(_, size)| u64::from(*size)).sum();
    let wanted = total * u64::from(percent) / 100;
    let mut chosen: u64 = 0;
    packs.sort_by_cached_key(|_| Id::random());
    packs.retain(|(_, size)| {
        let is_needed = chosen <= wanted;
        chosen += u64::from(*size);
        is_needed
    });
    packs
}

/// Fails if there is any error.
fn report(repository: &Repository, mut errors: impl Iterator<Item = String>) -> Result<()> {
    let Some(first) = errors.next() else {
        return Ok(());
    };
    let count = 1 + errors.count();
    let backend = &repository.backend;
    let detail = format!("the check found {count} error(s), starting with: {first}");
    Err(backend.unless_vanished(backend.damaged(&detail)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_random_and_covers_its_share() {
        let packs: Vec<(Id, u32)> = (0..205).map(|_| (Id::random(), 1000)).collect();
        assert_eq!(sample(packs.clone(), 100).len(), 205);
        assert_eq!(sample(packs.clone(), 10).len(), 21);
        assert_eq!(sample(packs[..2].to_vec(), 10).len(), 1);
        assert_ne!(sample(packs.clone(), 10), sample(packs, 10));
    }
}
