//! A file or folder of the project: listed within the size limit, hashed, and written as an archive.
//!
//! The hash covers names, contents, modes, owners and link targets. It leaves out times, so a fresh checkout changes
//! nothing. The archive has the times, because caches such as a web server's `ETag` depend on them.

use crate::{
    failure::hinted,
    verb::archive::{Owners, add, mode, owner},
};
use anyhow::{Context, Result, ensure};
use sha2::{Digest as _, Sha256};
use shoal_core::model::PROJECT_CONTENT;
use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::{self, Write},
    mem::ManuallyDrop,
    path::{Path, PathBuf},
};
use tar::{Builder, EntryType, Header};

/// Limits for all files of one deploy. Every manager stores them, for each revision that a rollback can return to.
pub(super) const MAX_BYTES: u64 = 512 << 20;
const MAX_ENTRIES: usize = 100_000;

/// The size of the trees that were scanned so far.
#[derive(Debug, Default)]
pub(super) struct Budget {
    bytes: u64,
    entries: usize,
}

#[derive(Debug)]
pub(super) struct Tree {
    /// By name in the archive. `None` is an empty folder that is not read from the disk.
    entries: BTreeMap<PathBuf, Option<(PathBuf, Metadata)>>,
    pub(super) bytes: u64,
}

impl Budget {
    fn spend(&mut self, bytes: u64) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        self.entries += 1;
        if self.bytes <= MAX_BYTES && self.entries <= MAX_ENTRIES {
            return Ok(());
        }
        Err(hinted(
            format!(
                "the project's files exceed the limit of {} MiB and {MAX_ENTRIES} entries for one stack",
                MAX_BYTES >> 20
            ),
            "Bind a smaller folder, build the files into an image, or copy them to the nodes and deploy with --host-paths. \
             Nothing was changed.",
        ))
    }
}

impl Tree {
    /// Lists `root`, following it if it is a symlink. The folders `apart` become empty ones, and `folders` are added where
    /// they are missing. Both are relative to `root`.
    pub(super) fn scan(
        root: &str,
        (apart, folders): (&[&str], &[&str]),
        budget: &mut Budget,
    ) -> Result<Self> {
        let content = Path::new(PROJECT_CONTENT);
        let mut tree = Self {
            entries: apart.iter().map(|folder| (content.join(folder), None)).collect(),
            bytes: 0,
        };
        let mut open = match fs::canonicalize(root) {
            Ok(place) => vec![(content.to_owned(), place)],
            Err(error) if error.kind() == io::ErrorKind::NotFound && !folders.is_empty() => Vec::new(),
            Err(error) => return Err(error).with_context(|| unreadable(Path::new(root))),
        };
        while let Some((name, place)) = open.pop() {
            let metadata = fs::symlink_metadata(&place).with_context(|| unreadable(&place))?;
            let is_special = !(metadata.is_file() || metadata.is_dir() || metadata.is_symlink());
            if is_special || tree.entries.contains_key(&name) {
                continue;
            }
            let bytes = if metadata.is_file() { metadata.len() } else { 0 };
            budget.spend(bytes)?;
            tree.bytes += bytes;
            if metadata.is_dir() {
                for entry in fs::read_dir(&place).with_context(|| unreadable(&place))? {
                    let inner = entry.with_context(|| unreadable(&place))?.file_name();
                    ensure!(
                        !inner.as_encoded_bytes().starts_with(b".wh."),
                        "{} has a name that images reserve for deleted files: rename it",
                        place.join(&inner).display()
                    );
                    open.push((name.join(&inner), place.join(&inner)));
                }
            }
            tree.entries.insert(name, Some((place, metadata)));
        }
        for folder in folders {
            tree.entries.entry(content.join(folder)).or_insert(None);
        }
        Ok(tree)
    }

    /// Returns the content hash in hexadecimal.
    pub(super) fn hash(&self) -> Result<String> {
        let mut hash = Sha256::new();
        for (name, entry) in &self.entries {
            hash.update(Sha256::digest(name.as_os_str().as_encoded_bytes()));
            let mut own = Sha256::new();
            if let Some((place, metadata)) = entry {
                hash_entry(&mut own, place, metadata).with_context(|| unreadable(place))?;
            }
            hash.update(own.finalize());
        }
        Ok(format!("{:x}", hash.finalize()))
    }

    /// Writes the archive. After an error it lacks its end marker, so that the daemon refuses it.
    pub(super) fn write(&self, to: &mut impl Write) -> Result<()> {
        // Dropping a builder would write the marker.
        let mut archive = ManuallyDrop::new(Builder::new(to));
        for (name, entry) in &self.entries {
            let Some((place, metadata)) = entry else {
                add_empty_folder(&mut archive, name)?;
                continue;
            };
            add(&mut archive, (name, place), metadata, Owners::Kept).with_context(|| unreadable(place))?;
            let now = fs::symlink_metadata(place).with_context(|| unreadable(place))?;
            let is_same = (now.len(), now.modified()?) == (metadata.len(), metadata.modified()?);
            ensure!(
                is_same || now.is_dir(),
                "{} changed while it was sent: deploy again",
                place.display()
            );
        }
        Ok(archive.finish()?)
    }
}

fn hash_entry(hash: &mut Sha256, place: &Path, metadata: &Metadata) -> io::Result<()> {
    let (user, group) = owner(metadata);
    let kind = (metadata.is_dir(), metadata.is_symlink());
    writeln!(hash, "{} {} {:o} {user} {group}", kind.0, kind.1, mode(metadata))?;
    if metadata.is_symlink() {
        hash.update(fs::read_link(place)?.as_os_str().as_encoded_bytes());
    } else if metadata.is_file() {
        io::copy(&mut File::open(place)?, hash)?;
    }
    Ok(())
}

fn add_empty_folder(archive: &mut Builder<impl Write>, name: &Path) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Directory);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    archive.append_data(&mut header, name, io::empty())
}

fn unreadable(place: &Path) -> String {
    format!("cannot read {}", place.display())
}
