//! Crash-safe helpers for the node's directories and small files: a crash leaves the old or the new content,
//! never a mix.
//!
//! Used for identity, lock and PID files, not for manager or worker state.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Maximum number of bytes read from a file. Keys and certificates are a few kilobytes.
const READ_LIMIT: u64 = 256 * 1024;

/// A failed operation on a file or directory.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {path}")]
pub struct FileError {
    pub operation: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: std::io::Error,
}

fn fail<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> FileError + 'a {
    move |source| FileError {
        operation,
        path: path.to_owned(),
        source,
    }
}

/// Creates a directory and its missing parents durably. The parents get mode 0755.
pub fn make_dir(path: &Path, mode: u32) -> Result<(), FileError> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    make_dir(parent, 0o755)?;
    let created = DirBuilder::new().recursive(true).mode(mode).create(path);
    created.map_err(fail("making", path))?;
    let synced = File::open(parent).and_then(|parent| parent.sync_all());
    synced.map_err(fail("syncing", parent))
}

/// Atomically replaces a file, with mode 0600: writes and syncs a temporary file, renames it, and syncs the
/// directory.
pub fn write_file(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let staged = path.with_extension("new");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&staged)
        .map_err(fail("making", &staged))?;
    file.write_all(bytes).map_err(fail("writing", &staged))?;
    file.sync_all().map_err(fail("syncing", &staged))?;
    std::fs::rename(&staged, path).map_err(fail("replacing", path))?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    let opened = File::open(dir).map_err(fail("opening", dir))?;
    opened.sync_all().map_err(fail("syncing", dir))
}

/// Reads a small text file. Returns `None` if it does not exist.
pub fn read_file(path: &Path) -> Result<Option<String>, FileError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fail("opening", path)(error)),
    };
    let mut text = String::new();
    file.take(READ_LIMIT)
        .read_to_string(&mut text)
        .map_err(fail("reading", path))?;
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn replaces_file_atomically_with_private_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/key.pem");
        make_dir(path.parent().unwrap(), 0o700).unwrap();
        assert_eq!(read_file(&path).unwrap(), None);
        write_file(&path, b"one").unwrap();
        write_file(&path, b"two").unwrap();
        assert_eq!(read_file(&path).unwrap().as_deref(), Some("two"));
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            std::fs::read_dir(dir.path().join("a")).unwrap().count(),
            1,
            "no temporary file is left"
        );
    }
}
