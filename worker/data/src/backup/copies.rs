//! Copies of the files that change during a backup. Updating a copy writes only the blocks that differ.

use super::source::Content;
use crate::{
    error::{Error, FileContext as _, Result},
    progress, space,
    tree::{Blocks, Entry, Inode, Pass},
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use std::{
    collections::HashMap,
    fs::File,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

pub(super) struct Copies {
    dir: PathBuf,
    /// Distinguishes the files of the sources that share the directory.
    source: usize,
    /// By inode, so that a renamed or hard-linked file is copied once.
    files: HashMap<Inode, FileCopy>,
}

struct FileCopy {
    path: PathBuf,
    blocks: Blocks,
    /// The disk space of the original when it was last copied.
    allocated: u64,
    /// False if the original had vanished.
    is_present: bool,
}

impl Copies {
    pub(super) fn new(dir: &Path, source: usize) -> Self {
        Self {
            dir: dir.to_owned(),
            source,
            files: HashMap::new(),
        }
    }

    /// Brings the copies of these files up to date, and returns the bytes read.
    pub(super) fn update(&mut self, pass: &Pass, entries: &[&Entry]) -> Result<u64> {
        let entries: HashMap<_, _> = entries.iter().map(|entry| (entry.stamp.inode, *entry)).collect();
        for inode in entries.keys() {
            self.files.entry(*inode).or_insert_with(|| FileCopy {
                path: self
                    .dir
                    .join(format!("{}-{}-{}", self.source, inode.device, inode.number)),
                blocks: Blocks::default(),
                allocated: 0,
                is_present: false,
            });
        }
        let files = self.files.iter_mut();
        let mut stale: Vec<_> = files
            .filter_map(|(inode, copy)| Some((*entries.get(inode)?, copy)))
            .collect();
        stale.retain(|(entry, copy)| !copy.blocks.is_current(entry));
        let growth = stale
            .iter()
            .map(|(entry, copy)| entry.allocated.saturating_sub(copy.allocated));
        require_space(&self.dir, growth.sum())?;
        let bytes = stale.iter().map(|(entry, _)| entry.size()).sum();
        progress::expect(bytes);
        stale
            .into_par_iter()
            .try_for_each(|(entry, copy)| copy.update(pass, entry))?;
        Ok(bytes)
    }

    /// Returns the copy of a file that the last update included.
    pub(super) fn content(&self, entry: &Entry) -> Content {
        match self.files.get(&entry.stamp.inode) {
            Some(copy) if copy.is_present => Content::Copy {
                path: copy.path.clone(),
                size: copy.blocks.size(),
                is_proven: copy.blocks.is_current(entry),
            },
            _ => Content::Omitted,
        }
    }
}

impl FileCopy {
    fn update(&mut self, pass: &Pass, entry: &Entry) -> Result<()> {
        let mut options = File::options();
        options
            .write(true)
            .create(true)
            .truncate(self.blocks.size() == 0)
            .mode(0o600);
        let path = &self.path;
        let action = "write the temporary copy";
        let file = options.open(path).context(action, path)?;
        self.is_present = self.blocks.update(pass, entry, &|change| {
            change.apply_to(&file).context(action, path)
        })?;
        self.allocated = entry.allocated;
        Ok(())
    }
}

fn require_space(dir: &Path, bytes: u64) -> Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    space::require(dir, bytes).map_err(|error| match error {
        Error::NoRoom { path, needed, free } => Error::ScratchFull { path, needed, free },
        error => error,
    })
}
