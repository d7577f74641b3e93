//! The file `catalog`, which holds copies of a repository's snapshot files so that one request reads them all.
//!
//! It is only a cache. A copy is found by its hash, and used only while its original is listed with the same size.
//! Restores, checks and removals read the originals.

use crate::{backend::Backend, cipher, damage, error::Result};
use rustic_core::{FileType, Id};
use std::collections::HashSet;

const PATH: &str = "catalog";

/// The catalog is rewritten when it lacks this many snapshots.
const MAX_UNLISTED: usize = 8;

/// The snapshot files of a repository, and how many of them had a copy.
pub(crate) struct Catalog {
    files: HashSet<(Id, usize)>,
    copies: usize,
}

impl Catalog {
    /// Fills the backend's cache with the copies, unless damage has been found in the repository.
    pub(crate) fn load(backend: &Backend) -> Result<Self> {
        let files = backend.files(FileType::Snapshot)?.into_iter();
        let mut catalog = Self {
            files: files.map(|(id, size)| (id, size as usize)).collect(),
            copies: 0,
        };
        if catalog.files.len() < MAX_UNLISTED || damage::is_marked(backend)? {
            return Ok(catalog);
        }
        let bytes = backend.read_path(PATH)?.unwrap_or_default();
        for copy in postcard::from_bytes::<Vec<&[u8]>>(&bytes).unwrap_or_default() {
            let id = cipher::file_id(copy);
            if catalog.files.contains(&(id, copy.len())) {
                backend.cache.insert(id, bytes.slice_ref(copy));
                catalog.copies += 1;
            }
        }
        Ok(catalog)
    }

    /// Replaces damaged snapshot files with their copies, where the catalog has one.
    pub(crate) fn repair(backend: &Backend, damaged: &[(Id, String)]) -> Result<()> {
        Self::load(backend)?;
        for (id, detail) in damaged {
            if let Some(copy) = backend.cache.get(id) {
                backend.write_file(FileType::Snapshot, id, vec![copy])?;
                damage::warn(backend, &format!("{detail}, and was replaced with a copy"));
            }
        }
        Ok(())
    }

    /// Stores the snapshots that have been read since, if they are many.
    pub(crate) fn update(self, backend: &Backend) {
        let files: Vec<_> = self
            .files
            .iter()
            .filter_map(|(id, _)| backend.cache.get(id))
            .collect();
        if files.len() >= self.copies + MAX_UNLISTED
            && let Ok(bytes) = postcard::to_stdvec(&Vec::from_iter(files.iter().map(|file| &file[..])))
        {
            // A store may refuse to overwrite a file. That only costs requests.
            drop(backend.write_path(PATH, vec![bytes.into()]));
        }
    }
}
