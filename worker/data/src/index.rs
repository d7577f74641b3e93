//! Reads and writes the index files of a repository, which list the blobs in each pack.

use crate::{
    cipher,
    error::{Error, Result},
    repository::Repository,
};
use rustic_core::{
    FileType, Id,
    repofile::{IndexFile, IndexId},
};
use std::collections::HashSet;

/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;

/// Each backup adds an index file or two. Those below this size are merged once there are `MAX_SMALL_FILES`.
const SMALL_FILE_BYTES: u32 = 1 << 20;
const MAX_SMALL_FILES: usize = 8;

/// Merges the small index files, so that the requests of a job do not grow with the number of backups.
pub(crate) fn merge(repository: &Repository) -> Result<()> {
    let backend = &repository.backend;
    let mut files = backend.files(FileType::Index)?;
    files.retain(|(_, size)| *size < SMALL_FILE_BYTES);
    // With a key that may not delete, merging would only add files. No file has the id that tests this.
    if files.len() < MAX_SMALL_FILES || backend.remove_file(FileType::Index, &Id::default()).is_err() {
        return Ok(());
    }
    let open = repository.with(Ok)?;
    let mut seen = HashSet::new();
    while !files.is_empty() {
        let mut merged = IndexFile::default();
        let mut ids = Vec::new();
        let mut total = 0;
        while total < 2 * SMALL_FILE_BYTES
            && let Some((id, size)) = files.pop()
        {
            let file: IndexFile = repository.explain(open.get_file(&IndexId::from(id)))?;
            merged.packs.extend(
                file.packs
                    .into_iter()
                    .filter(|pack| seen.insert((pack.id, false))),
            );
            merged.packs_to_delete.extend(
                file.packs_to_delete
                    .into_iter()
                    .filter(|pack| seen.insert((pack.id, true))),
            );
            ids.push(id);
            total += size;
        }
        replace(repository, &ids, &merged)?;
    }
    // A file that stays only repeats entries, and is merged again later.
    drop(backend.commit_removals());
    Ok(())
}

/// Passes each index file to `visit`. Only one is in memory at a time.
pub(crate) fn for_each(
    repository: &Repository,
    mut visit: impl FnMut(Id, IndexFile) -> Result<()>,
) -> Result<()> {
    let open = repository.with(Ok)?;
    for (id, _) in repository.backend.files(FileType::Index)? {
        visit(id, repository.explain(open.get_file(&IndexId::from(id)))?)?;
    }
    Ok(())
}

/// Stores an index file, and schedules the removal of the files that it replaces.
pub(crate) fn replace(repository: &Repository, old: &[Id], file: &IndexFile) -> Result<()> {
    if !file.packs.is_empty() || !file.packs_to_delete.is_empty() {
        let plain =
            encode(file).map_err(|error| Error::Invalid(format!("cannot encode the index: {error}")))?;
        let bytes = repository.cipher().encrypt(&plain);
        repository
            .backend
            .write_file(FileType::Index, &cipher::file_id(&bytes), vec![bytes.into()])?;
    }
    for id in old {
        repository.backend.schedule_removal(FileType::Index, id);
    }
    Ok(())
}

fn encode(file: &IndexFile) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![COMPRESSED];
    zstd::stream::copy_encode(&serde_json::to_vec(file)?[..], &mut bytes, 0)?;
    Ok(bytes)
}
