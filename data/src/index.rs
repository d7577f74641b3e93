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

/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;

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
