//! Verifies a snapshot before it is published.
//!
//! rustic omits files after errors, and trusts its index when it skips data that was uploaded before. So the
//! directories are read back from the store and compared with the listing, and every pack must exist.

use super::source::Source;
use crate::{
    backend::file_name,
    error::{Error, Result},
    progress,
    repository::Repository,
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use rustic_core::{DataId, FileType, Id, repofile::SnapshotFile};
use std::collections::{HashMap, HashSet};

/// With `read_data`, also downloads and verifies the content of every file.
pub(super) fn snapshot(
    repository: &Repository,
    snapshot: &SnapshotFile,
    source: &Source,
    read_data: bool,
) -> Result<()> {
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
    let mut to_read: HashMap<Id, HashSet<DataId>> = HashMap::new();
    repository.walk(&indexed, snapshot, |path, node| {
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
            if read_data {
                to_read.entry(*entry.pack).or_default().insert(*blob);
            }
        }
        match expected.next() {
            Some(entry) if entry == (path, size) => Ok(()),
            other => Err(incomplete(other.map_or(path, |(path, _)| path).to_owned())),
        }
    })?;
    to_read.into_par_iter().try_for_each(|(pack, blobs)| {
        let _window = backend.prefetch(pack, 0..packs[&pack])?;
        if !repository.are_intact(&indexed, &blobs)? {
            let name = file_name(FileType::Pack, &pack);
            return Err(damaged(format!("the new backup needs the corrupt file {name}")));
        }
        progress::advance(0);
        Ok(())
    })?;
    expected
        .next()
        .map_or(Ok(()), |(path, _)| Err(incomplete(path.to_owned())))
}
