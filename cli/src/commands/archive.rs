//! Streams local files as a tar archive, in chunks that the daemon accepts.
//!
//! Used for builds and for copies into containers. Symlinks are not followed; sockets, pipes and devices are
//! skipped.

use anyhow::Result;
use shoal_api::limits::CHUNK_BYTES;
use std::{
    fs::{self, File, Metadata},
    io::{self, Read, Write},
    path::Path,
};
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;

/// The ownership to record in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Root,
    Preserve,
}

/// Appends the file at `source` under the name `path`.
pub(super) fn append_file(
    archive: &mut Builder<impl Write>,
    (path, source): (&Path, &Path),
    metadata: &Metadata,
    ownership: Ownership,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(mode(metadata));
    let (user, group) = match ownership {
        Ownership::Root => (0, 0),
        Ownership::Preserve => owner(metadata),
    };
    header.set_uid(user);
    header.set_gid(group);
    header.set_size(0);
    let modified = metadata
        .modified()?
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    header.set_mtime(modified.as_secs());
    if metadata.is_dir() {
        header.set_entry_type(EntryType::Directory);
        archive.append_data(&mut header, path, io::empty())
    } else if metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        archive.append_link(&mut header, path, fs::read_link(source)?)
    } else if metadata.is_file() {
        header.set_entry_type(EntryType::Regular);
        let mut file = File::open(source)?;
        // A file that grows meanwhile is cut at its original size; one that shrinks is an error.
        let size = file.metadata()?.len();
        header.set_size(size);
        let mut exact = ExactReader {
            file: &mut file,
            remaining: size,
        };
        archive.append_data(&mut header, path, &mut exact)
    } else {
        Ok(())
    }
}

#[cfg(unix)]
pub(super) fn owner(metadata: &Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;
    (metadata.uid().into(), metadata.gid().into())
}

#[cfg(not(unix))]
pub(super) fn owner(_metadata: &Metadata) -> (u64, u64) {
    (0, 0)
}

#[cfg(unix)]
pub(super) fn mode(metadata: &Metadata) -> u32 {
    std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o7777
}

/// Returns 0o755: on a platform without permission bits, every file is archived as executable, as in Docker.
#[cfg(not(unix))]
pub(super) fn mode(_metadata: &Metadata) -> u32 {
    0o755
}

/// A reader that yields exactly the size recorded in the header.
struct ExactReader<'a> {
    file: &'a mut File,
    remaining: u64,
}

impl Read for ExactReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.remaining)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        let read = self.file.read(&mut buffer[..limit])?;
        if read == 0 && limit > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file shrank while it was read",
            ));
        }
        self.remaining -= read as u64;
        Ok(read)
    }
}

/// A writer that sends its data in chunks that the daemon accepts.
pub(super) struct ChunkWriter<T, F> {
    sender: mpsc::Sender<T>,
    message: F,
    buffer: Vec<u8>,
    closed: bool,
}

impl<T, F: Fn(Vec<u8>) -> T> ChunkWriter<T, F> {
    pub(super) fn new(sender: mpsc::Sender<T>, message: F) -> Self {
        Self {
            sender,
            message,
            buffer: Vec::with_capacity(CHUNK_BYTES),
            closed: false,
        }
    }

    /// Sends the buffered data, or returns the error in `result`. If the daemon has stopped reading, returns
    /// `Ok` regardless, because the daemon reports its own error.
    pub(super) fn finish(mut self, result: Result<()>) -> Result<()> {
        if !self.closed {
            result?;
            drop(self.flush());
        }
        Ok(())
    }
}

impl<T, F: Fn(Vec<u8>) -> T> Write for ChunkWriter<T, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK_BYTES - self.buffer.len();
        let taken = bytes.len().min(room);
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.sender.blocking_send((self.message)(full)).map_err(|_gone| {
            self.closed = true;
            io::Error::new(io::ErrorKind::BrokenPipe, "the daemon stopped reading")
        })
    }
}
