//! Makes the index agree with the packs, so that one damaged file costs only the data that was in it.
//!
//! A damaged pack leaves the index, and its intact blobs move to a new one. The next upload then stores the lost
//! blobs again if the volume still has them. Intact packs that the index lacks are added. No pack is deleted.

use crate::{
    backend::file_name,
    damage,
    error::{Error, Result},
    index, pack,
    repository::Repository,
    survey::Survey,
};
use rayon::prelude::{IntoParallelRefIterator as _, ParallelIterator as _};
use rustic_core::{
    FileType, Id,
    repofile::{IndexFile, IndexId, IndexPack},
};
use std::collections::HashMap;

/// The packs in one new index file. With about 128 blobs in each, that is the size of restic's index files.
const PACKS_PER_FILE: usize = 400;

/// Repairs the damage that listings reveal. After a `failed` survey, also replaces the corrupt packs that it has found,
/// and takes back the packs that are marked as unused.
pub(crate) fn run(repository: &Repository, failed: Option<&Survey>) -> Result<()> {
    let backend = &repository.backend;
    let open = repository.with(Ok)?;
    // A pack is written before its index file, so this order misses no pack of a backup that runs meanwhile.
    let files = backend.files(FileType::Index)?;
    let sizes: HashMap<Id, u32> = backend.files(FileType::Pack)?.into_iter().collect();
    let is_usable = |pack: &IndexPack| {
        sizes.get(&*pack.id) == Some(&pack.pack_size())
            && failed.is_none_or(|survey| !survey.corrupt.contains(&*pack.id))
    };
    let mut unindexed = sizes.clone();
    let mut has_dropped_pack = false;
    backend.preload(FileType::Index, &files);
    for (id, _) in files {
        let mut file: IndexFile = match repository.explain(open.get_file(&IndexId::from(id))) {
            Err(Error::Damaged { detail, .. }) => {
                damage::warn(backend, &format!("{detail}; the packs were read instead"));
                backend.schedule_removal(FileType::Index, &id);
                continue;
            }
            file => file?,
        };
        let marked = file.packs_to_delete.len();
        file.packs_to_delete
            .retain(|pack| failed.is_none() && is_usable(pack));
        for pack in file.packs.iter().chain(&file.packs_to_delete) {
            unindexed.remove(&*pack.id);
        }
        let damaged: Vec<_> = file.packs.extract_if(.., |pack| !is_usable(pack)).collect();
        for pack in &damaged {
            file.packs.extend(salvage(repository, pack)?);
            has_dropped_pack = true;
        }
        if !damaged.is_empty() || file.packs_to_delete.len() < marked {
            index::replace(repository, &[id], &file)?;
        }
    }
    adopt(repository, &Vec::from_iter(unindexed.into_keys()))?;
    match backend.commit_removals() {
        // With a key that may not delete, the old files stay. That is harmless unless they lead to a damaged pack.
        Err(Error::KeyRefused { .. }) if !has_dropped_pack => Ok(()),
        result => result,
    }
}

fn salvage(repository: &Repository, damaged: &IndexPack) -> Result<Option<IndexPack>> {
    let backend = &repository.backend;
    let name = file_name(FileType::Pack, &damaged.id);
    let bytes = backend.read_path(&name)?;
    let state = if bytes.is_some() { "corrupt" } else { "missing" };
    damage::warn(backend, &format!("the file {name} is {state}"));
    let Some((entry, content)) = pack::salvage(&repository.cipher(), damaged, &bytes.unwrap_or_default())
    else {
        return Ok(None);
    };
    backend.write_file(FileType::Pack, &entry.id, vec![content.into()])?;
    Ok(Some(entry))
}

/// Adds the intact ones of these packs to the index.
fn adopt(repository: &Repository, packs: &[Id]) -> Result<()> {
    for packs in packs.chunks(PACKS_PER_FILE) {
        let entries = packs
            .par_iter()
            .filter_map(|pack| repository.read_pack(*pack).transpose());
        let file = IndexFile {
            packs: entries.collect::<Result<_>>()?,
            ..IndexFile::default()
        };
        index::replace(repository, &[], &file)?;
    }
    Ok(())
}
