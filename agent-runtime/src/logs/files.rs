//! Lists and opens the files of one log for the reader. Generation 0 is being written; higher generations are
//! older.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::LogError;

/// Bound on directory entries, far above any realistic `max_files`.
const MAX_ENTRIES: usize = 4096;

/// Maximum directory listings while waiting for two identical ones in a row. A rotation is only a few
/// renames.
pub(super) const MAX_LISTINGS: u32 = 16;

/// Identifies a file by device and inode, because rotation changes its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    fn from_metadata(metadata: &fs::Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }
}

/// An open log file, which stays readable after it is renamed or deleted.
#[derive(Debug)]
pub(super) struct OpenLogFile {
    pub(super) file: File,
    pub(super) identity: FileId,
    pub(super) path: PathBuf,
}

/// The log files of one container.
#[derive(Debug, Clone)]
pub(super) struct LogFiles {
    directory: PathBuf,
    id: String,
}

impl LogFiles {
    pub(super) fn new(directory: &Path, id: &str) -> Self {
        Self {
            directory: directory.to_owned(),
            id: id.to_owned(),
        }
    }

    /// Returns the existing generations with their file IDs, oldest (highest) first.
    pub(super) fn generations(&self) -> Result<Vec<(u32, FileId)>, LogError> {
        let failed = |source| LogError::Read {
            path: self.directory.clone(),
            source,
        };
        let current = shoal_run_dir::log::file(Path::new(""), &self.id, 0);
        let current = current.to_string_lossy();
        let mut generations = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed)?.take(MAX_ENTRIES) {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            let generation = name.to_str().and_then(|name| name.strip_prefix(current.as_ref()));
            let generation = match generation {
                Some("") => Some(0),
                Some(suffix) => suffix.strip_prefix('.').and_then(|number| number.parse().ok()),
                None => None,
            };
            // Skip a file that was renamed or removed since the listing. The next listing reflects the
            // change.
            if let (Some(generation), Ok(metadata)) = (generation, entry.metadata()) {
                generations.push((generation, FileId::from_metadata(&metadata)));
            }
        }
        generations.sort_by_key(|(generation, _)| std::cmp::Reverse(*generation));
        Ok(generations)
    }

    /// Calls `read` with the generations, and again if a rotation has meanwhile given their numbers to other files.
    pub(super) fn between_rotations<T>(
        &self,
        mut read: impl FnMut(&[(u32, FileId)]) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let mut listing = self.generations()?;
        for _ in 1..MAX_LISTINGS {
            let result = read(&listing)?;
            let before = std::mem::replace(&mut listing, self.generations()?);
            if before == listing {
                return Ok(result);
            }
        }
        read(&listing)
    }

    /// Opens a generation. Returns `None` if it does not exist.
    pub(super) fn open(&self, generation: u32) -> Result<Option<OpenLogFile>, LogError> {
        let path = shoal_run_dir::log::file(&self.directory, &self.id, generation);
        let failed = |source| LogError::Read {
            path: path.clone(),
            source,
        };
        let file = match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(failed)?,
        };
        let identity = FileId::from_metadata(&file.metadata().map_err(failed)?);
        Ok(Some(OpenLogFile { file, identity, path }))
    }
}
