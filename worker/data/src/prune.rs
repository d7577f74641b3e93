//! Frees the space of the data that no snapshot needs.
//!
//! Unused packs are marked, and deleted 23 hours later. The delay protects a backup that runs meanwhile, since there
//! are no locks. rustic's deletions take effect only after the snapshots have been verified without those files.

use crate::{error::Result, index, repository::Repository, survey::Survey};
use rustic_core::{
    BlobId, PruneOptions,
    jiff::{Timestamp, Zoned},
    repofile::{BlobType, SnapshotFile},
};
use std::collections::HashSet;

/// The start of the year 3000. rustic leaves a pack alone while its time in the index is in the future.
const PROTECTED: Timestamp = Timestamp::constant(32_503_680_000, 0);

/// Returns whether a marked pack may be deleted by now.
pub(crate) fn is_due(repository: &Repository) -> Result<bool> {
    let limit = Zoned::now()
        .saturating_sub(PruneOptions::default().keep_delete)
        .timestamp();
    let mut is_due = false;
    index::for_each(repository, |_, file| {
        is_due |= file.packs_to_delete.iter().any(|pack| pack.time <= Some(limit));
        Ok(())
    })?;
    Ok(is_due)
}

/// Prunes a repository with these snapshots, which `survey` has found intact.
pub(crate) fn run(repository: &Repository, snapshots: &[SnapshotFile], survey: &Survey) -> Result<()> {
    protect_ambiguous_blobs(repository, survey)?;
    let options = PruneOptions::default().fast_repack(true);
    repository.with(|open| open.prune(&options, open.prune_plan(&options)?))?;
    Survey::of(repository, snapshots, |_| false)?.require_intact(repository)?;
    repository.backend.commit_removals()?;
    repository.backend.remove_abandoned()
}

/// Protects the needed packs with a blob that is stored both as a directory and as file content, and releases all
/// other packs. rustic prunes by id alone, and would drop one of the two as a duplicate.
fn protect_ambiguous_blobs(repository: &Repository, survey: &Survey) -> Result<()> {
    let trees = blobs(repository, BlobType::Tree, |_| true)?;
    let ambiguous = blobs(repository, BlobType::Data, |id| trees.contains(id))?;
    index::for_each(repository, |id, mut file| {
        let mut has_changed = false;
        for pack in &mut file.packs {
            let protect = survey.packs.contains(&*pack.id)
                && pack.blobs.iter().any(|blob| ambiguous.contains(&blob.id));
            if protect != (pack.time == Some(PROTECTED)) {
                pack.time = protect.then_some(PROTECTED);
                has_changed = true;
            }
        }
        if has_changed {
            index::replace(repository, &[id], &file)?;
        }
        Ok(())
    })
}

/// Returns the selected blobs of one type, including those in marked packs.
fn blobs(
    repository: &Repository,
    kind: BlobType,
    select: impl Fn(&BlobId) -> bool,
) -> Result<HashSet<BlobId>> {
    let mut ids = HashSet::new();
    index::for_each(repository, |_, file| {
        let blobs = file
            .packs
            .iter()
            .chain(&file.packs_to_delete)
            .flat_map(|pack| &pack.blobs);
        ids.extend(
            blobs
                .filter(|blob| blob.tpe == kind && select(&blob.id))
                .map(|blob| blob.id),
        );
        Ok(())
    })?;
    Ok(ids)
}
