//! Verifies a snapshot before it is published.
//!
//! rustic omits files after errors, and trusts its index when it skips data that was uploaded before. So the
//! directories are read back from the store and compared with the listing, and every pack must exist.

use super::source::Source;
use crate::{
    backend::file_name,
    error::{Error, Result},
    repository::Repository,
};
use rustic_core::{FileType, Id, repofile::SnapshotFile};
use std::{collections::HashMap, path::Path};

pub(super) fn snapshot(repository: &Repository, snapshot: &SnapshotFile, source: &Source) -> Result<()> {
    let backend = &repository.backend;
    let damaged = |detail: String| backend.unless_vanished(backend.damaged(&detail));
    let incomplete = |path| {
        Error::Invalid(format!(
            "the backup was discarded, because {path:?} is incomplete in it"
        ))
    };
    let indexed = repository.indexed()?;
    let packs: HashMap<Id, u32> = backend.files(FileType::Pack)?.into_iter().collect();
    let mut expected = source.expected();
    repository.walk(&indexed, snapshot, Path::new(""), |path, node| {
        let mut size = 0;
        for blob in node.content.iter().flatten() {
            let entry = indexed.get_index_entry(blob);
            let entry = entry.map_err(|_unknown| damaged(format!("data of {path:?} is missing")))?;
            let end = entry.location.offset.saturating_add(entry.location.length);
            if packs.get(&entry.pack).is_none_or(|length| *length < end) {
                let name = file_name(FileType::Pack, &entry.pack);
                return Err(damaged(format!("the file {name} is missing or truncated")));
            }
            size += u64::from(entry.data_length());
        }
        match expected.next() {
            Some(entry) if entry == (path, size) => Ok(()),
            other => Err(incomplete(other.map_or(path, |(path, _)| path).to_owned())),
        }
    })?;
    expected
        .next()
        .map_or(Ok(()), |(path, _)| Err(incomplete(path.to_owned())))
}
