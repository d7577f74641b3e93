//! Files of this machine as a tar archive, in chunks of the size that the daemon takes.
//!
//! For builds and for copies into containers. Links go along as links; sockets, pipes and devices are left out.

use anyhow::Result;
use shoal_api::limits::CHUNK_BYTES;
use std::{
    fs::{self, File, Metadata},
    io::{self, Read, Write},
    path::Path,
};
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;

/// Whose the files are in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owners {
    Root,
    Kept,
}

/// Adds the file at `place` by the name `path`.
pub(super) fn add(
    archive: &mut Builder<impl Write>,
    (path, place): (&Path, &Path),
    metadata: &Metadata,
    owners: Owners,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(mode(metadata));
    let (user, group) = match owners {
        Owners::Root => (0, 0),
        Owners::Kept => owner(metadata),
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
        archive.append_link(&mut header, path, fs::read_link(place)?)
    } else if metadata.is_file() {
        header.set_entry_type(EntryType::Regular);
        let mut file = File::open(place)?;
        // A file that grows meanwhile is sent as long as it was, and one that got shorter is an error.
        let size = file.metadata()?.len();
        header.set_size(size);
        let mut exact = Exact {
            file: &mut file,
            left: size,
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

/// Where files have no such bits, all can be executed, as Docker has it.
#[cfg(not(unix))]
pub(super) fn mode(_metadata: &Metadata) -> u32 {
    0o755
}

/// As many bytes of a file as were announced.
struct Exact<'a> {
    file: &'a mut File,
    left: u64,
}

impl Read for Exact<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = usize::try_from(self.left).unwrap_or(usize::MAX).min(buffer.len());
        let read = self.file.read(&mut buffer[..wanted])?;
        if read == 0 && wanted > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "it got shorter while it was read",
            ));
        }
        self.left -= read as u64;
        Ok(read)
    }
}

/// Collects what is written into chunks of the size that the daemon takes.
pub(super) struct Chunks<T, F> {
    sender: mpsc::Sender<T>,
    message: F,
    filled: Vec<u8>,
    closed: bool,
}

impl<T, F: Fn(Vec<u8>) -> T> Chunks<T, F> {
    pub(super) fn new(sender: mpsc::Sender<T>, message: F) -> Self {
        Self {
            sender,
            message,
            filled: Vec::with_capacity(CHUNK_BYTES),
            closed: false,
        }
    }

    /// Sends the rest. A daemon that stopped reading has said why itself.
    pub(super) fn finish(mut self, written: Result<()>) -> Result<()> {
        if !self.closed {
            written?;
            drop(self.flush());
        }
        Ok(())
    }
}

impl<T, F: Fn(Vec<u8>) -> T> Write for Chunks<T, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK_BYTES - self.filled.len();
        let taken = bytes.len().min(room);
        self.filled.extend_from_slice(&bytes[..taken]);
        if self.filled.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.filled.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.filled, Vec::with_capacity(CHUNK_BYTES));
        self.sender.blocking_send((self.message)(full)).map_err(|_gone| {
            self.closed = true;
            io::Error::new(io::ErrorKind::BrokenPipe, "the daemon stopped reading")
        })
    }
}
