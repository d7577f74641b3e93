//! Copies files from a container to the local filesystem.
//!
//! The archive is untrusted: nothing is written outside the destination, whatever links it contains.

use super::{
    CpArgs,
    destination::{CopySource, Existing, resolve_target},
};
use crate::{
    commands::{image::save, resolve::ContainerTarget},
    output::{note_line, print_bytes},
    response::rpc_error,
    terminal::stderr_is_terminal,
    units::human_size,
};
use anyhow::{Context, Result, bail};
use shoal_api::v1::{self, container_path_read_response::Response};
use std::{
    fs,
    io::{self, Read},
    path::Path,
};
use tar::{Archive, EntryType};
use tokio::runtime::Handle;
use tonic::Streaming;

/// The file type bits of a mode, as in stat(2).
pub(super) const S_IFMT: u32 = 0o170_000;
pub(super) const S_IFDIR: u32 = 0o040_000;
pub(super) const S_IFREG: u32 = 0o100_000;

pub(super) async fn run(target: &ContainerTarget, (from, to): (&str, &str), args: &CpArgs) -> Result<()> {
    if to == "-" {
        save::check_output(None)?;
    }
    let mut stat = stat(target, from).await?;
    let mut path = from.to_owned();
    if args.follow_link && !stat.link_target.is_empty() {
        path = std::mem::take(&mut stat.link_target);
        let name = stat.name;
        stat = self::stat(target, &path).await?;
        stat.name = name;
    }
    if to == "-" {
        let mut archive = ArchiveReader::open(target, path, String::new()).await?;
        while archive.next().await? {
            print_bytes(&archive.chunk)?;
        }
        return Ok(());
    }
    let source = CopySource {
        name: stat.name,
        is_directory: stat.mode & S_IFMT == S_IFDIR,
    };
    let existing = match fs::metadata(to) {
        Ok(metadata) if metadata.is_dir() => Existing::Directory,
        Ok(_) => Existing::File,
        Err(_) => Existing::Nothing,
    };
    let destination = resolve_target(&source, to, existing)?;
    if !Path::new(&destination.directory).is_dir() {
        bail!("there is no directory {}", destination.directory);
    }
    // When the source is `/`, there is no name to give the copy, so copy its contents (`.`).
    let name = match destination.name.as_str() {
        "/" => ".".to_owned(),
        name => name.to_owned(),
    };
    let archive = ArchiveReader::open(target, path, name).await?;
    let preserve_owners = args.archive;
    let unpacked =
        tokio::task::spawn_blocking(move || unpack(archive, &destination.directory, preserve_owners));
    let bytes = unpacked.await.context("cannot write the files")??;
    if !args.quiet && stderr_is_terminal() {
        note_line(&format!("Copied {} to {to}", human_size(bytes)));
    }
    Ok(())
}

pub(super) async fn stat(target: &ContainerTarget, path: &str) -> Result<v1::ContainerPathStatResponse> {
    let request = v1::ContainerPathStatRequest {
        container: target.container.clone(),
        path: path.to_owned(),
    };
    let stat = target.connection.local().container_path_stat(request).await;
    Ok(stat.map_err(rpc_error)?.into_inner())
}

/// Extracts the archive and returns the total size of its files.
fn unpack(archive: ArchiveReader, directory: &str, preserve_owners: bool) -> Result<u64> {
    let mut archive = Archive::new(archive);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(preserve_owners);
    let mut bytes = 0;
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry.context("the archive is truncated")?;
        bytes += entry.size();
        match entry.header().entry_type() {
            // Unpack directories last, because their permissions may forbid writing into them.
            EntryType::Directory => directories.push(entry),
            EntryType::Char | EntryType::Block | EntryType::Fifo => {
                let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
                note_line(&format!("Skipping {name}: it is a device or a pipe"));
            }
            _ => {
                entry.unpack_in(directory)?;
            }
        }
    }
    directories.sort_by(|a, b| b.path_bytes().cmp(&a.path_bytes()));
    for mut entry in directories {
        entry.unpack_in(directory)?;
    }
    Ok(bytes)
}

/// A reader over the archive streamed from the node.
struct ArchiveReader {
    stream: Streaming<v1::ContainerPathReadResponse>,
    chunk: Vec<u8>,
    /// Number of bytes of `chunk` already consumed.
    offset: usize,
    runtime: Handle,
}

impl ArchiveReader {
    async fn open(target: &ContainerTarget, path: String, name: String) -> Result<Self> {
        let request = v1::ContainerPathReadRequest {
            container: target.container.clone(),
            path,
            name,
        };
        let stream = target.connection.local().container_path_read(request).await;
        Ok(Self {
            stream: stream.map_err(rpc_error)?.into_inner(),
            chunk: Vec::new(),
            offset: 0,
            runtime: Handle::current(),
        })
    }

    /// Receives the next chunk. Returns `false` at the end of the stream.
    async fn next(&mut self) -> Result<bool> {
        while let Some(message) = self.stream.message().await.map_err(rpc_error)? {
            if let Some(Response::Data(chunk)) = message.response {
                (self.chunk, self.offset) = (chunk.into(), 0);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Read for ArchiveReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.chunk.len() {
            let runtime = self.runtime.clone();
            let more = runtime.block_on(self.next());
            if !more.map_err(|error| io::Error::other(format!("{error:#}")))? {
                return Ok(0);
            }
        }
        let read = (&self.chunk[self.offset..]).read(buffer)?;
        self.offset += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_type_bits_match_stat() {
        assert_eq!(0o100_644 & S_IFMT, S_IFREG);
        assert_eq!(0o040_755 & S_IFMT, S_IFDIR);
    }
}
