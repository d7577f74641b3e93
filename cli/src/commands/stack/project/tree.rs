//! Scans a project file or directory within the size limits, hashes it, and writes it as an archive.
//!
//! The hash covers names, contents, modes, owners and symlink targets. It omits timestamps, so a fresh
//! checkout changes nothing. The archive keeps them, because caches such as a web server's `ETag` depend on
//! them.

use super::data_files::is_placeholder;
use crate::{
    commands::archive::{Ownership, append_file, mode, owner},
    failure::hinted,
};
use anyhow::{Context, Result, ensure};
use sha2::{Digest as _, Sha256};
use shoal_core::model::{PROJECT_CONTENT, PROJECT_REPOSITORY};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File, Metadata},
    io::{self, Write},
    mem::ManuallyDrop,
    path::{Path, PathBuf},
    time::SystemTime,
};
use tar::{Builder, EntryType, Header};

/// Limits on the total size and number of files that one deploy uploads. Every manager stores the files of
/// each revision that is kept for rollback.
pub(super) const MAX_BYTES: u64 = 512 << 20;
const MAX_ENTRIES: usize = 100_000;

/// The total size of the trees scanned so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    bytes: u64,
    entries: usize,
}

#[derive(Debug)]
pub(super) struct Tree {
    /// The entries by name in the archive. `None` is an empty directory that is not read from disk.
    entries: BTreeMap<PathBuf, Option<(PathBuf, Metadata)>>,
    pub(super) bytes: u64,
}

/// The two hashes of a tree.
#[derive(Clone, Debug)]
pub(super) struct Fingerprint {
    /// The name of its image.
    pub(super) tag: String,
    /// The digest of its files and symlinks alone, as nodes compute it for a volume.
    pub(super) digest: String,
    /// Whether it has nothing but placeholders, as a data directory has in a fresh checkout.
    pub(super) is_blank: bool,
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
            "Bind a smaller directory, build the files into an image, or copy them to the nodes and \
             deploy with --host-paths. Nothing was changed.",
        ))
    }
}

impl Tree {
    /// Scans `root`, following it if it is a symlink. The directories in `excluded` are recorded without
    /// their contents, and those in `dirs` are added as empty directories if missing. Both are relative to
    /// `root`.
    pub(super) fn scan(
        root: &str,
        (excluded, dirs): (&[&str], &[&str]),
        budget: &mut Budget,
    ) -> Result<Self> {
        let content = Path::new(PROJECT_CONTENT);
        let mut tree = Self {
            entries: excluded.iter().map(|dir| (content.join(dir), None)).collect(),
            bytes: 0,
        };
        let mut pending = match fs::canonicalize(root) {
            Ok(path) => vec![(content.to_owned(), path)],
            Err(error) if error.kind() == io::ErrorKind::NotFound && !dirs.is_empty() => Vec::new(),
            Err(error) => return Err(error).with_context(|| read_error(Path::new(root))),
        };
        while let Some((name, path)) = pending.pop() {
            let metadata = fs::symlink_metadata(&path).with_context(|| read_error(&path))?;
            let is_special = !(metadata.is_file() || metadata.is_dir() || metadata.is_symlink());
            if is_special || tree.entries.contains_key(&name) {
                continue;
            }
            let bytes = if metadata.is_file() { metadata.len() } else { 0 };
            budget.spend(bytes)?;
            tree.bytes += bytes;
            if metadata.is_dir() {
                for entry in fs::read_dir(&path).with_context(|| read_error(&path))? {
                    let inner = entry.with_context(|| read_error(&path))?.file_name();
                    ensure!(
                        !inner.as_encoded_bytes().starts_with(b".wh."),
                        "{} has a name that images reserve for deleted files: rename it",
                        path.join(&inner).display()
                    );
                    pending.push((name.join(&inner), path.join(&inner)));
                }
            }
            tree.entries.insert(name, Some((path, metadata)));
        }
        for dir in dirs {
            tree.entries.entry(content.join(dir)).or_insert(None);
        }
        Ok(tree)
    }

    /// Moves a single file into a directory, under `name`.
    pub(super) fn in_directory(mut self, name: &str) -> Self {
        let content = PathBuf::from(PROJECT_CONTENT);
        let file = self.entries.insert(content.clone(), None);
        self.entries.insert(content.join(name), file.flatten());
        self
    }

    /// Returns when an entry was last created or modified. A time in the future is no evidence of an edit.
    pub(super) fn last_edit(&self) -> Option<SystemTime> {
        let times = self
            .entries
            .values()
            .flatten()
            .flat_map(|(_, metadata)| [metadata.created(), metadata.modified()]);
        times.flatten().filter(|time| time.elapsed().is_ok()).max()
    }

    /// Returns whether the tree has an entry at this relative path.
    pub(super) fn contains(&self, path: &str) -> bool {
        self.entries.contains_key(&Path::new(PROJECT_CONTENT).join(path))
    }

    pub(super) fn fingerprint(&self) -> Result<Fingerprint> {
        let mut hash = Sha256::new();
        let mut files = BTreeSet::new();
        for (name, entry) in &self.entries {
            hash.update(Sha256::digest(name.as_os_str().as_encoded_bytes()));
            let mut entry_hash = Sha256::new();
            if let Some((path, metadata)) = entry {
                let file = hash_entry(&mut entry_hash, (name, path), metadata);
                files.extend(file.with_context(|| read_error(path))?);
            }
            hash.update(entry_hash.finalize());
        }
        let digest = files.into_iter().fold(Sha256::new(), Sha256::chain_update);
        Ok(Fingerprint {
            tag: format!("{PROJECT_REPOSITORY}:{:x}", hash.finalize()),
            digest: format!("{:x}", digest.finalize()),
            is_blank: self
                .entries
                .values()
                .flatten()
                .all(|(path, metadata)| metadata.is_dir() || (metadata.is_file() && is_placeholder(path))),
        })
    }

    /// Writes the archive. After an error the end marker is omitted, so that the daemon rejects it.
    pub(super) fn write(&self, output: &mut impl Write) -> Result<()> {
        // Dropping a `Builder` would write the end marker.
        let mut archive = ManuallyDrop::new(Builder::new(output));
        for (name, entry) in &self.entries {
            let Some((path, metadata)) = entry else {
                add_empty_dir(&mut archive, name)?;
                continue;
            };
            append_file(&mut archive, (name, path), metadata, Ownership::Preserve)
                .with_context(|| read_error(path))?;
            let now = fs::symlink_metadata(path).with_context(|| read_error(path))?;
            let is_same = (now.len(), now.modified()?) == (metadata.len(), metadata.modified()?);
            ensure!(
                is_same || now.is_dir(),
                "{} changed while it was sent: deploy again",
                path.display()
            );
        }
        Ok(archive.finish()?)
    }
}

/// Adds an entry to `hash`. Returns its part of the digest, unless it is a directory; the format is defined in
/// `agent-runtime/src/volumes/seed/files.rs`.
fn hash_entry(
    hash: &mut Sha256,
    (name, path): (&Path, &Path),
    metadata: &Metadata,
) -> io::Result<Option<[u8; 32]>> {
    let (user, group) = owner(metadata);
    let kind = (metadata.is_dir(), metadata.is_symlink());
    writeln!(hash, "{} {} {:o} {user} {group}", kind.0, kind.1, mode(metadata))?;
    let parts: Vec<_> = name.iter().skip(1).map(OsStr::as_encoded_bytes).collect();
    let mut part = Sha256::new_with_prefix(parts.join(&b'/'));
    if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        part.update(b"\0l");
        BothHashes([hash, &mut part]).write_all(target.as_os_str().as_encoded_bytes())?;
    } else if metadata.is_file() {
        part.update(b"\0f");
        io::copy(&mut File::open(path)?, &mut BothHashes([hash, &mut part]))?;
    }
    Ok((!metadata.is_dir()).then(|| part.finalize().into()))
}

struct BothHashes<'a>([&'a mut Sha256; 2]);

impl Write for BothHashes<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.iter_mut().for_each(|hash| hash.update(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn add_empty_dir(archive: &mut Builder<impl Write>, name: &Path) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Directory);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    archive.append_data(&mut header, name, io::empty())
}

fn read_error(path: &Path) -> String {
    format!("cannot read {}", path.display())
}
