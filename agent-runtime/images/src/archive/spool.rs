//! Spools the files of an image archive to disk and looks them up by entry name.
//!
//! Files are stored under generated names; an entry name is never used as a path.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use tar::EntryType;

use super::LoadError;
use crate::content::disk::{DiskError, DiskResult, free_bytes};
use crate::content::{StageDir, StagedBlob};
use crate::image::manifest::{Descriptor, MAX_DOCUMENT_BYTES};
use crate::image::{Digest, ImageEvent, Progress};
use crate::unpack::{TarStream, UnpackLimits, clean_name, decompressed};

/// Maximum number of entries in an image archive: 1000 images of 100 layers.
const MAX_ENTRIES: usize = 100_000;

/// Bytes between progress events. Larger files also trigger a free space check.
const PROGRESS_INTERVAL_BYTES: u64 = 16 << 20;

/// Disk space to leave free while spooling.
const RESERVE_BYTES: u64 = 16 << 20;

/// Maximum number of links followed when looking up an entry.
const MAX_LINKS: usize = 8;

/// The spooled files and the links of an archive.
#[derive(Debug)]
pub(super) struct Spool {
    files: BTreeMap<String, StagedBlob>,
    links: BTreeMap<String, String>,
}

impl Spool {
    /// Reads the archive to its end.
    pub(super) fn read(
        reader: impl Read,
        dir: &StageDir,
        limits: UnpackLimits,
        progress: &Progress,
    ) -> Result<Self, LoadError> {
        let reader = decompressed(reader).map_err(LoadError::Unpack)?;
        let mut stream = TarStream::new(reader);
        let mut spool = Self {
            files: BTreeMap::new(),
            links: BTreeMap::new(),
        };
        let mut copier = Copier {
            dir,
            limits,
            progress,
            bytes: 0,
            reported: 0,
        };
        let mut entries = 0;
        while let Some(entry) = stream.next_entry()? {
            let display_name = String::from_utf8_lossy(&entry.path).into_owned();
            let reject = |problem: String| LoadError::Entry {
                entry: display_name.clone(),
                problem,
            };
            entries += 1;
            if entries > MAX_ENTRIES {
                return Err(reject(format!("the archive has more than {MAX_ENTRIES} entries")));
            }
            let name = clean_name(&entry.path).map_err(|problem| reject(problem.to_string()))?;
            match entry.header.entry_type() {
                EntryType::Directory => {}
                EntryType::Regular | EntryType::Continuous => {
                    let blob = copier.copy(&mut stream, &display_name, entry.size)?;
                    spool.insert(name, blob).map_err(reject)?;
                }
                // Older Docker versions write a symlink for a layer that occurs twice.
                EntryType::Symlink => {
                    let target = resolve_symlink(Path::new(&name), &entry.link)
                        .ok_or_else(|| reject("it is a link that leaves the archive".to_owned()))?;
                    spool.links.insert(name, target);
                }
                EntryType::Link => {
                    let target = clean_name(&entry.link).map_err(|problem| reject(problem.to_string()))?;
                    spool.links.insert(name, target);
                }
                other => {
                    return Err(reject(format!(
                        "an image archive has no entries of type {other:?}"
                    )));
                }
            }
        }
        // Drain the data after the end-of-archive marker so that the sender does not get a broken pipe.
        std::io::copy(&mut stream.into_reader().take(limits.bytes), &mut std::io::sink()).map_err(
            |source| crate::unpack::TarError::Read {
                offset: copier.bytes,
                source,
            },
        )?;
        Ok(spool)
    }

    fn insert(&mut self, name: String, blob: StagedBlob) -> Result<(), String> {
        match self.files.insert(name, blob.clone()) {
            Some(before) if before.digest != blob.digest => {
                Err("the archive holds two different files of this name".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Returns the file with this entry name, following links.
    pub(super) fn file(&self, name: &str) -> Option<&StagedBlob> {
        let mut name = name.to_owned();
        for _ in 0..MAX_LINKS {
            if let Some(blob) = self.files.get(&name) {
                return Some(blob);
            }
            name = self.links.get(&name)?.clone();
        }
        None
    }

    /// Returns the blob for `descriptor`, after verifying its digest and size.
    pub(super) fn blob(&self, descriptor: &Descriptor, referrer: &str) -> Result<&StagedBlob, LoadError> {
        let blob = self.blob_by_digest(&descriptor.digest, referrer)?;
        if blob.size != descriptor.size {
            return Err(LoadError::Mismatch {
                name: descriptor.digest.to_string(),
                expected: format!("{} bytes", descriptor.size),
                found: format!("{} bytes", blob.size),
            });
        }
        Ok(blob)
    }

    /// Returns the blob with `digest`, from its OCI layout path or else from any file with that content.
    pub(super) fn blob_by_digest(&self, digest: &Digest, referrer: &str) -> Result<&StagedBlob, LoadError> {
        let name = format!("blobs/sha256/{}", digest.hex());
        let blob = match self.file(&name) {
            Some(blob) => Some(blob),
            None => self.files.values().find(|blob| blob.digest == *digest),
        };
        let Some(blob) = blob else {
            return Err(LoadError::Missing {
                name,
                referrer: referrer.to_owned(),
            });
        };
        if blob.digest != *digest {
            return Err(LoadError::Mismatch {
                name,
                expected: digest.to_string(),
                found: blob.digest.to_string(),
            });
        }
        Ok(blob)
    }

    /// Returns the files that may be JSON documents: small enough and starting with `{`.
    pub(super) fn documents(&self) -> Result<Vec<&StagedBlob>, LoadError> {
        let mut documents = Vec::new();
        for blob in self.files.values().filter(|blob| blob.size <= MAX_DOCUMENT_BYTES) {
            let mut first = [0; 1];
            let mut file = std::fs::File::open(&blob.path).on("open", &blob.path)?;
            if file.read(&mut first).on("read", &blob.path)? == 1 && first == *b"{" {
                documents.push(blob);
            }
        }
        Ok(documents)
    }

    /// Reads a document into memory.
    pub(super) fn bytes(&self, blob: &StagedBlob) -> Result<Vec<u8>, LoadError> {
        if blob.size > MAX_DOCUMENT_BYTES {
            let expected =
                format!("at most {MAX_DOCUMENT_BYTES} bytes for a manifest, index or configuration");
            let found = format!("{} bytes", blob.size);
            return Err(LoadError::Mismatch {
                name: blob.digest.to_string(),
                expected,
                found,
            });
        }
        Ok(std::fs::read(&blob.path).on("read", &blob.path)?)
    }
}

struct Copier<'a> {
    dir: &'a StageDir,
    limits: UnpackLimits,
    progress: &'a Progress,
    bytes: u64,
    reported: u64,
}

impl Copier<'_> {
    fn copy<R: Read>(
        &mut self,
        stream: &mut TarStream<R>,
        name: &str,
        size: u64,
    ) -> Result<StagedBlob, LoadError> {
        let too_large = self
            .bytes
            .checked_add(size)
            .is_none_or(|sum| sum > self.limits.bytes);
        if too_large {
            let limit = self.limits.bytes;
            return Err(LoadError::Unpack(crate::unpack::UnpackError::TooLarge { limit }));
        }
        if size > PROGRESS_INTERVAL_BYTES && free_bytes(self.dir.path())? < size.saturating_add(RESERVE_BYTES)
        {
            return Err(DiskError::new("write", self.dir.path(), rustix::io::Errno::NOSPC).into());
        }
        let mut writer = self.dir.blob_writer()?;
        let mut buffer = vec![0; 128 << 10];
        loop {
            let read = stream
                .read(&mut buffer)
                .map_err(|source| stream.read_error(source))?;
            if read == 0 {
                break;
            }
            let path = writer.path().to_owned();
            writer.write_all(&buffer[..read]).on("write", &path)?;
            self.bytes += read as u64;
            if self.bytes - self.reported >= PROGRESS_INTERVAL_BYTES {
                self.reported = self.bytes;
                self.progress.send(ImageEvent::Reading { bytes: self.bytes });
            }
        }
        tracing::debug!(entry = name, size, "spooled an entry of an image archive");
        Ok(writer.finish())
    }
}

/// Resolves a symlink's target to an entry name. Returns `None` if it points outside the archive.
fn resolve_symlink(link: &Path, target: &[u8]) -> Option<String> {
    if target.starts_with(b"/") {
        return None;
    }
    let mut parts: Vec<&[u8]> = link.parent()?.iter().map(OsStrExt::as_bytes).collect();
    for component in target.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    String::from_utf8(parts.join(&b'/')).ok()
}
