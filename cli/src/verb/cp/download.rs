//! From a container to this machine.
//!
//! What comes is not trusted: nothing is written outside of the destination, whatever links are in it.

use super::{
    CpArgs,
    landing::{Copied, There, landing},
};
use crate::{
    output::{note_line, print_bytes},
    terminal::stderr_is_terminal,
    units::human_size,
    verb::{image::save, place::Place},
    wire::refused,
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

/// Of the type in a file's mode, as stat(2) has it.
pub(super) const TYPE: u32 = 0o170_000;
pub(super) const DIRECTORY: u32 = 0o040_000;
pub(super) const FILE: u32 = 0o100_000;

pub(super) async fn run(place: &Place, (from, to): (&str, &str), args: &CpArgs) -> Result<()> {
    if to == "-" {
        save::output(None)?;
    }
    let mut stat = stat(place, from).await?;
    let mut path = from.to_owned();
    if args.follow_link && !stat.link_target.is_empty() {
        path = std::mem::take(&mut stat.link_target);
        let name = stat.name;
        stat = self::stat(place, &path).await?;
        stat.name = name;
    }
    if to == "-" {
        let mut archive = Incoming::open(place, path, String::new()).await?;
        while archive.next().await? {
            print_bytes(&archive.piece)?;
        }
        return Ok(());
    }
    let copied = Copied {
        name: stat.name,
        is_directory: stat.mode & TYPE == DIRECTORY,
    };
    let there = match fs::metadata(to) {
        Ok(found) if found.is_dir() => There::Directory,
        Ok(_) => There::File,
        Err(_) => There::Nothing,
    };
    let landing = landing(&copied, to, there)?;
    if !Path::new(&landing.directory).is_dir() {
        bail!("there is no directory {}", landing.directory);
    }
    // The root has no name of its own.
    let name = match landing.name.as_str() {
        "/" => ".".to_owned(),
        name => name.to_owned(),
    };
    let archive = Incoming::open(place, path, name).await?;
    let keeps_owners = args.archive;
    let unpacked = tokio::task::spawn_blocking(move || unpack(archive, &landing.directory, keeps_owners));
    let bytes = unpacked.await.context("writing the files")??;
    if !args.quiet && stderr_is_terminal() {
        note_line(&format!("Copied {} to {to}", human_size(bytes)));
    }
    Ok(())
}

pub(super) async fn stat(place: &Place, path: &str) -> Result<v1::ContainerPathStatResponse> {
    let request = v1::ContainerPathStatRequest {
        container: place.container.clone(),
        path: path.to_owned(),
    };
    let stat = place.connection.local().container_path_stat(request).await;
    Ok(stat.map_err(refused)?.into_inner())
}

/// Gives the bytes of the files.
fn unpack(archive: Incoming, directory: &str, keeps_owners: bool) -> Result<u64> {
    let mut archive = Archive::new(archive);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(keeps_owners);
    let (mut bytes, mut directories) = (0, Vec::new());
    for entry in archive.entries()? {
        let mut entry = entry.context("the archive broke off")?;
        bytes += entry.size();
        match entry.header().entry_type() {
            // Their permissions come last: one may forbid to write into it.
            EntryType::Directory => directories.push(entry),
            EntryType::Char | EntryType::Block | EntryType::Fifo => {
                let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
                note_line(&format!("{name} is left out: it is a device or a pipe"));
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

/// The archive as it arrives.
struct Incoming {
    stream: Streaming<v1::ContainerPathReadResponse>,
    piece: Vec<u8>,
    /// How much of the piece was read.
    read: usize,
    threads: Handle,
}

impl Incoming {
    async fn open(place: &Place, path: String, name: String) -> Result<Self> {
        let request = v1::ContainerPathReadRequest {
            container: place.container.clone(),
            path,
            name,
        };
        let stream = place.connection.local().container_path_read(request).await;
        Ok(Self {
            stream: stream.map_err(refused)?.into_inner(),
            piece: Vec::new(),
            read: 0,
            threads: Handle::current(),
        })
    }

    /// Is there another piece?
    async fn next(&mut self) -> Result<bool> {
        while let Some(message) = self.stream.message().await.map_err(refused)? {
            if let Some(Response::Data(piece)) = message.response {
                (self.piece, self.read) = (piece.into(), 0);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.piece.len() {
            let threads = self.threads.clone();
            let more = threads.block_on(self.next());
            if !more.map_err(|error| io::Error::other(format!("{error:#}")))? {
                return Ok(0);
            }
        }
        let read = (&self.piece[self.read..]).read(buffer)?;
        self.read += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_those_of_stat() {
        assert_eq!(0o100_644 & TYPE, FILE);
        assert_eq!(0o040_755 & TYPE, DIRECTORY);
    }
}
