//! Describes and archives the entries of a build context, with hard links, FIFOs, devices and extended
//! attributes. Sockets are skipped.
//!
//! The description must match what the node finds after unpacking the archive.

use crate::commands::archive::{Ownership, append_file, mode};
use sha2::{Digest as _, Sha256};
use shoal_dockerfile::{FileContent, FileEntry};
use std::{
    collections::HashMap,
    fs::{self, File, Metadata},
    io::{self, Write},
    path::Path,
};
use tar::{Builder, EntryType, Header};

/// Extended attributes as (name, value).
type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// The state of one walk through a context.
#[derive(Debug, Default)]
pub(super) struct Entries {
    /// The first path of each file that has several names, by device and inode.
    links: HashMap<(u64, u64), String>,
}

impl Entries {
    /// Returns the entry as the node will see it, or `None` for a file type that builds skip.
    pub(super) fn describe(
        &mut self,
        (path, full_path): (&str, &Path),
        metadata: &Metadata,
    ) -> io::Result<Option<FileEntry>> {
        let content = if let Some(special) = self.special(path, metadata) {
            special
        } else if metadata.is_dir() {
            FileContent::Directory
        } else if metadata.is_symlink() {
            FileContent::Link(fs::read_link(full_path)?.into_os_string().into_encoded_bytes())
        } else if metadata.is_file() {
            let mut hasher = Sha256::new();
            io::copy(&mut File::open(full_path)?, &mut hasher)?;
            FileContent::File(hasher.finalize().into())
        } else {
            return Ok(None);
        };
        Ok(Some(FileEntry {
            path: path.into(),
            // Symlinks always have this mode on Linux.
            mode: if metadata.is_symlink() {
                0o777
            } else {
                mode(metadata)
            },
            owner: (0, 0),
            content,
            attributes: attributes(full_path, metadata),
        }))
    }

    pub(super) fn append(
        &mut self,
        archive: &mut Builder<impl Write>,
        (path, full_path): (&str, &Path),
        metadata: &Metadata,
    ) -> io::Result<()> {
        let Some(special) = self.special(path, metadata) else {
            let attributes = attributes(full_path, metadata);
            let key = |name: &[u8]| format!("SCHILY.xattr.{}", String::from_utf8_lossy(name));
            let records: Vec<_> = attributes
                .iter()
                .map(|(name, value)| (key(name), value))
                .collect();
            archive.append_pax_extensions(
                records
                    .iter()
                    .map(|(key, value)| (key.as_str(), value.as_slice())),
            )?;
            return append_file(archive, (path.as_ref(), full_path), metadata, Ownership::Root);
        };
        let mut header = Header::new_gnu();
        header.set_mode(mode(metadata));
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        let modified = metadata.modified()?.duration_since(std::time::UNIX_EPOCH);
        header.set_mtime(modified.unwrap_or_default().as_secs());
        match special {
            FileContent::HardLink(first) => {
                header.set_entry_type(EntryType::Link);
                return archive.append_link(&mut header, path, &*String::from_utf8_lossy(&first));
            }
            FileContent::Device { is_block, number } => {
                header.set_entry_type(if is_block {
                    EntryType::Block
                } else {
                    EntryType::Char
                });
                header.set_device_major(number.0)?;
                header.set_device_minor(number.1)?;
            }
            _ => header.set_entry_type(EntryType::Fifo),
        }
        archive.append_data(&mut header, path, io::empty())
    }

    /// Returns the content of a hard link to an earlier entry, a FIFO or a device.
    fn special(&mut self, path: &str, metadata: &Metadata) -> Option<FileContent> {
        let Some(inode) = shared_inode(metadata) else {
            return node(metadata);
        };
        let first = self.links.entry(inode).or_insert_with(|| path.to_owned());
        (first != path).then(|| FileContent::HardLink(first.clone().into_bytes()))
    }
}

/// Returns the device and inode of a regular file that has several names.
#[cfg(unix)]
fn shared_inode(metadata: &Metadata) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    (metadata.is_file() && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
fn shared_inode(_metadata: &Metadata) -> Option<(u64, u64)> {
    None
}

#[cfg(target_os = "linux")]
fn node(metadata: &Metadata) -> Option<FileContent> {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    let kind = metadata.file_type();
    let device = metadata.rdev();
    if kind.is_fifo() {
        return Some(FileContent::Fifo);
    }
    (kind.is_block_device() || kind.is_char_device()).then(|| FileContent::Device {
        is_block: kind.is_block_device(),
        number: (rustix::fs::major(device), rustix::fs::minor(device)),
    })
}

#[cfg(not(target_os = "linux"))]
fn node(_metadata: &Metadata) -> Option<FileContent> {
    None
}

/// Returns the readable attributes of a file or directory that builds keep, sorted by name.
#[cfg(target_os = "linux")]
fn attributes(path: &Path, metadata: &Metadata) -> Attributes {
    use rustix::buffer::spare_capacity;
    /// The kernel's limit on the size of a value and of a list of names.
    const MAX_BYTES: usize = 65536;
    let mut names = Vec::with_capacity(MAX_BYTES);
    let has_attributes = metadata.is_file() || metadata.is_dir();
    if !has_attributes || rustix::fs::llistxattr(path, spare_capacity(&mut names)).is_err() {
        return Vec::new();
    }
    let read = |name: &[u8]| {
        let mut value = Vec::with_capacity(MAX_BYTES);
        rustix::fs::lgetxattr(path, name, spare_capacity(&mut value)).ok()?;
        value.shrink_to_fit();
        Some((name.to_vec(), value))
    };
    let names = names.split(|byte| *byte == 0);
    let mut attributes: Attributes = names
        .filter(|name| FileEntry::keeps_attribute(name))
        .filter_map(read)
        .collect();
    attributes.sort();
    attributes
}

#[cfg(not(target_os = "linux"))]
fn attributes(_path: &Path, _metadata: &Metadata) -> Attributes {
    Vec::new()
}
