//! Computes the cache key of context files from their path, type, mode, owner, extended attributes and
//! content. Times are ignored.
//!
//! Every selected file is read once, which is the main cost of a build in which nothing has changed.

use crate::{
    attributes::{Entry, read_attributes},
    selection::{Filter, select},
    tree::{self, as_os_str, file_error, list_names, open_entry, open_root, stat_entry},
};
use rustix::{
    fd::OwnedFd,
    fs::{FileType, OFlags, Stat},
};
use sha2::{Digest, Sha256};
use shoal_dockerfile::{Copy, FileContent, FileEntry, Key};
use std::{collections::HashMap, fs::File, os::unix::ffi::OsStrExt, path::Path};

/// Returns the key of the files that `step` copies from `root`. Blocks.
pub(crate) fn fingerprint(root: &OwnedFd, step: &Copy) -> Result<Key, String> {
    let mut entries = Vec::new();
    for selected in select(root, step)? {
        let mut listing = Listing::default();
        let (parent, name) = tree::open_parent(root, &selected.resolved)?;
        let path = &selected.path;
        let (kind, stat) = stat_entry(&parent, name).map_err(file_error("read", path))?;
        if kind == FileType::Directory {
            let directory = open_entry(&parent, name, OFlags::DIRECTORY).map_err(file_error("open", path))?;
            listing.add_contents(&directory, (path, Path::new("")), &selected.filter)?;
        }
        // The root's own metadata comes from the node, not from the client.
        if !selected.resolved.as_os_str().is_empty() {
            listing.add((&parent, name), &stat, path)?;
        }
        entries.append(&mut listing.entries);
    }
    Ok(Key::files(&entries))
}

/// Returns the key that identifies a whole context. Blocks.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn context_key(directory: &Path) -> Result<Key, String> {
    let mut listing = Listing::default();
    let top = Path::new("");
    listing.add_contents(&open_root(directory)?, (top, top), &Filter::default())?;
    Ok(Key::context(listing.entries))
}

#[derive(Default)]
struct Listing {
    entries: Vec<FileEntry>,
    /// The first path of each file that has several names, by inode.
    links: HashMap<u64, Vec<u8>>,
}

impl Listing {
    /// Adds the included contents of `directory`, which is at `inside` within the source `top`.
    fn add_contents(
        &mut self,
        directory: &OwnedFd,
        (top, inside): (&Path, &Path),
        filter: &Filter,
    ) -> Result<(), String> {
        tree::check_depth(inside)?;
        let names = list_names(directory).map_err(file_error("list", top.join(inside)))?;
        for name in names.iter().map(as_os_str) {
            let inside = inside.join(name);
            let path = top.join(&inside);
            let (kind, stat) = stat_entry(directory, name).map_err(file_error("read", &path))?;
            let count = self.entries.len();
            if kind == FileType::Directory && filter.may_include_within(&inside) {
                let opened =
                    open_entry(directory, name, OFlags::DIRECTORY).map_err(file_error("open", &path))?;
                self.add_contents(&opened, (top, &inside), filter)?;
            }
            if self.entries.len() > count || filter.includes(&inside) {
                self.add((directory, name), &stat, &path)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, entry: Entry<'_>, stat: &Stat, path: &Path) -> Result<(), String> {
        let path_bytes = path.as_os_str().as_bytes().to_vec();
        let content = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => FileContent::Directory,
            FileType::RegularFile => match self.links.get(&stat.st_ino) {
                Some(first) => FileContent::HardLink(first.clone()),
                None => {
                    if stat.st_nlink > 1 {
                        self.links.insert(stat.st_ino, path_bytes.clone());
                    }
                    FileContent::File(sha256(entry, path)?)
                }
            },
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(entry.0, entry.1, Vec::new());
                FileContent::Link(target.map_err(file_error("read", path))?.into_bytes())
            }
            FileType::Fifo => FileContent::Fifo,
            device => FileContent::Device {
                is_block: device == FileType::BlockDevice,
                number: (rustix::fs::major(stat.st_rdev), rustix::fs::minor(stat.st_rdev)),
            },
        };
        self.entries.push(FileEntry {
            path: path_bytes,
            mode: stat.st_mode & 0o7777,
            owner: (stat.st_uid, stat.st_gid),
            content,
            attributes: read_attributes(entry).map_err(file_error("read the attributes of", path))?,
        });
        Ok(())
    }
}

fn sha256((directory, name): Entry<'_>, path: &Path) -> Result<[u8; 32], String> {
    let file = open_entry(directory, name, OFlags::empty()).map_err(file_error("open", path))?;
    let mut hasher = Sha256::new();
    let read = std::io::copy(&mut File::from(file), &mut hasher);
    read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(hasher.finalize().into())
}
