//! Presents a listing to rustic.
//!
//! rustic leaves out a file that it cannot read. That is intended for a file that has vanished. Any other error is
//! recorded in the backend, and so fails the job.

use crate::{
    backend::Backend,
    error::{Error, FileContext as _, Result},
    progress,
    snapshot::{self, TOP_PATH},
    tree::{self, Entry, Pass},
};
use rustic_core::{ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult};
use std::{
    fs::File,
    io::{self, Read},
    ops::Deref,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

/// Where the content of an entry comes from.
pub(super) enum Content {
    /// The file itself, unless it matches the previous backup.
    Live,
    /// The draft, which is the parent snapshot.
    InDraft,
    Copy {
        path: PathBuf,
        size: u64,
        is_proven: bool,
    },
    Omitted,
}

#[derive(Clone)]
pub(super) struct Source(Arc<Listing>);

pub(super) struct Listing {
    pub(super) entries: Arc<Vec<Entry>>,
    /// Saved as the ctime of a file whose stamp does not prove its content. It is unique to this job, so the next
    /// backup reads the file again.
    pub(super) unproven_ctime: i128,
    contents: Vec<Content>,
    /// Set for each file that was replaced, removed or truncated before it had been read.
    is_missed: Vec<AtomicBool>,
    bytes_read: AtomicU64,
    pass: Pass,
    backend: Arc<Backend>,
}

/// A file that rustic may open.
pub(super) struct SourceFile {
    source: Source,
    index: usize,
}

/// Yields exactly the size that the file's node has, or an error.
pub(super) struct Reader {
    origin: SourceFile,
    file: io::Take<File>,
}

impl Source {
    pub(super) fn new(
        pass: Pass,
        backend: &Arc<Backend>,
        entries: &Arc<Vec<Entry>>,
        contents: Vec<Content>,
        unproven_ctime: i128,
    ) -> Self {
        Self(Arc::new(Listing {
            entries: Arc::clone(entries),
            unproven_ctime,
            contents,
            is_missed: entries.iter().map(|_| AtomicBool::new(false)).collect(),
            bytes_read: AtomicU64::new(0),
            pass,
            backend: Arc::clone(backend),
        }))
    }

    /// Returns the path and size of each entry that the snapshot must have.
    pub(super) fn expected(&self) -> impl Iterator<Item = (&Path, u64)> {
        let indexes = 0..self.entries.len();
        indexes.filter_map(|index| Some((self.entries[index].path.as_path(), self.size_of(index)?)))
    }

    /// Returns the entry at `path`, if it has been uploaded.
    pub(super) fn uploaded(&self, path: &Path) -> Option<&Entry> {
        let index = tree::find(&self.entries, path)?;
        let is_uploaded = self.size_of(index).is_some() && !self.is_missed[index].load(Relaxed);
        is_uploaded.then(|| &self.entries[index])
    }

    pub(super) fn bytes_to_read(&self) -> u64 {
        let indexes =
            (0..self.entries.len()).filter(|index| !matches!(self.contents[*index], Content::InDraft));
        indexes.filter_map(|index| self.size_of(index)).sum()
    }

    /// Returns the bytes that rustic did not need to read.
    pub(super) fn bytes_skipped(&self) -> u64 {
        self.bytes_to_read().saturating_sub(self.bytes_read.load(Relaxed))
    }

    /// Returns the size of an entry in the snapshot, or `None` if it is omitted.
    fn size_of(&self, index: usize) -> Option<u64> {
        match self.contents[index] {
            Content::Live | Content::InDraft => Some(self.entries[index].size()),
            Content::Copy { size, .. } => Some(size),
            Content::Omitted => None,
        }
    }

    fn source_entry(&self, index: usize, size: u64) -> RusticResult<ReadSourceEntry<SourceFile>> {
        let entry = &self.entries[index];
        let is_proven = match self.contents[index] {
            Content::Copy { is_proven, .. } => is_proven,
            _ => entry.is_settled || !entry.is_file(),
        };
        let ctime = if is_proven {
            entry.stamp.ctime
        } else {
            self.unproven_ctime
        };
        let node = snapshot::to_node(entry, size, ctime);
        let node = node.map_err(|error| {
            self.backend
                .fail(self.pass.root.error("back up", &entry.path, error))
        })?;
        let source = self.clone();
        Ok(ReadSourceEntry {
            path: Path::new(TOP_PATH)
                .components()
                .chain(entry.path.components())
                .collect(),
            node,
            open: Some(SourceFile { source, index }),
        })
    }
}

impl Deref for Source {
    type Target = Listing;

    fn deref(&self) -> &Listing {
        &self.0
    }
}

impl ReadSource for Source {
    type Open = SourceFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<SourceFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let source = self.clone();
        let backend = Arc::clone(&self.backend);
        let indexes = (0..self.entries.len()).take_while(move |_| backend.check().is_ok());
        Box::new(indexes.filter_map(move |index| Some(source.source_entry(index, source.size_of(index)?))))
    }
}

impl SourceFile {
    fn entry(&self) -> &Entry {
        &self.source.entries[self.index]
    }

    /// Returns `None` if the listed file is no longer at its path.
    fn open_content(&self) -> Result<Option<File>> {
        let entry = self.entry();
        match &self.source.contents[self.index] {
            Content::Live => {
                let open = self.source.pass.open(entry)?;
                Ok(open
                    .filter(|open| open.stamp.inode == entry.stamp.inode)
                    .map(|open| open.file))
            }
            Content::Copy { path, .. } => File::open(path).map(Some).context("read", path),
            // The file itself may have changed since the instant of the backup.
            Content::InDraft | Content::Omitted => Err(Error::Invalid(format!(
                "the uploaded data of {:?} is missing from {}: try again when no backup is being removed",
                entry.path, self.source.backend.name
            ))),
        }
    }

    fn miss(&self) {
        self.source.is_missed[self.index].store(true, Relaxed);
    }
}

impl ReadSourceOpen for SourceFile {
    type Reader = Reader;

    fn open(self) -> RusticResult<Reader> {
        let file = self
            .open_content()
            .map_err(|error| self.source.backend.fail(error))?;
        let Some(file) = file else {
            self.miss();
            return Err(RusticError::new(ErrorKind::InputOutput, "the file has vanished"));
        };
        let file = file.take(self.source.size_of(self.index).unwrap_or_default());
        Ok(Reader { origin: self, file })
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let source = &self.origin.source;
        source.backend.check().map_err(io::Error::other)?;
        let length = self.file.read(buffer).map_err(|error| {
            let error = source.pass.root.error("read", &self.origin.entry().path, error);
            io::Error::other(source.backend.fail(error))
        })?;
        if length == 0 && !buffer.is_empty() && self.file.limit() > 0 {
            self.origin.miss();
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        source.bytes_read.fetch_add(length as u64, Relaxed);
        progress::advance(length as u64);
        Ok(length)
    }
}
