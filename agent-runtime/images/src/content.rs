//! The content-addressed blob store, and staging directories for unfinished operations.
//!
//! A blob is renamed into `blobs/` only after it has been hashed and synced, so every file there matches its
//! name. Unfinished data lives in `tmp/`, which is cleared when the store is opened.

pub(crate) mod crash_point;
pub mod disk;
pub mod tree;

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use sha2::{Digest as _, Sha256};

use crate::image::Digest;
use crate::sys::start_writeback;
use disk::{DiskError, DiskResult};

/// While a blob is written, writeback is started at intervals of this many bytes, so that the sync at commit
/// takes less time.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// The blob store of a node. The metadata store's lock also protects this directory.
#[derive(Debug)]
pub(crate) struct BlobStore {
    blobs: PathBuf,
    tmp: PathBuf,
    next: AtomicU64,
}

/// A blob that has been hashed but not yet synced or committed.
#[derive(Debug, Clone)]
pub(crate) struct StagedBlob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) path: PathBuf,
}

/// An error from reading a blob.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The file operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The content does not match the digest.
    #[error("blob {digest} in the image store has changed on disk; remove the image and fetch it again")]
    Changed { digest: Digest },
    /// The blob exceeds the size limit for a document.
    #[error(
        "blob {digest} has {size} bytes, more than the {limit} that a manifest or configuration may have"
    )]
    TooLarge { digest: Digest, size: u64, limit: u64 },
}

impl BlobStore {
    /// Opens the store and removes leftovers of a crash.
    pub(crate) fn open(dir: &Path) -> Result<Self, DiskError> {
        let blobs = dir.join("blobs/sha256");
        let tmp = dir.join("tmp");
        std::fs::create_dir_all(&blobs).on("create", &blobs)?;
        std::fs::create_dir_all(&tmp).on("create", &tmp)?;
        tree::clear_directory(&tmp)?;
        Ok(Self {
            blobs,
            tmp,
            next: AtomicU64::new(0),
        })
    }

    /// Creates a staging directory for one operation.
    pub(crate) fn stage(&self) -> Result<StageDir, DiskError> {
        let stage = self.reserve_stage();
        std::fs::create_dir(&stage.path).on("create", &stage.path)?;
        Ok(stage)
    }

    /// Moves a file or directory aside, to be deleted when the result is dropped. Needs no free space.
    pub(crate) fn discard(&self, path: &Path) -> Result<StageDir, DiskError> {
        let stage = self.reserve_stage();
        std::fs::rename(path, &stage.path).on("remove", path)?;
        Ok(stage)
    }

    fn reserve_stage(&self) -> StageDir {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        StageDir {
            path: self.tmp.join(number.to_string()),
            next: AtomicU64::new(0),
        }
    }

    pub(crate) fn path(&self, digest: &Digest) -> PathBuf {
        self.blobs.join(digest.hex())
    }

    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.path(digest).is_file()
    }

    /// Reads a blob of at most `limit` bytes and verifies its digest.
    pub(crate) fn read(&self, digest: &Digest, limit: u64) -> Result<Vec<u8>, BlobError> {
        let path = self.path(digest);
        let file = File::open(&path).on("open", &path)?;
        let size = file.metadata().on("read", &path)?.len();
        if size > limit {
            return Err(BlobError::TooLarge {
                digest: digest.clone(),
                size,
                limit,
            });
        }
        let mut bytes = Vec::new();
        (&file).take(limit).read_to_end(&mut bytes).on("read", &path)?;
        if Digest::of(&bytes) != *digest {
            return Err(BlobError::Changed {
                digest: digest.clone(),
            });
        }
        Ok(bytes)
    }

    /// Renames a staged blob into the store. The caller must sync its content before, and call
    /// `sync_directory` afterwards.
    pub(crate) fn commit(&self, staged: &StagedBlob) -> Result<(), DiskError> {
        let target = self.path(&staged.digest);
        std::fs::rename(&staged.path, &target).on("create", &target)
    }

    /// Makes committed renames durable.
    pub(crate) fn sync_directory(&self) -> Result<(), DiskError> {
        sync_directory(&self.blobs)
    }

    /// Lists the digests of all blobs. Files with other names are returned as `Err(path)`.
    pub(crate) fn list(&self) -> Result<Vec<Result<Digest, PathBuf>>, DiskError> {
        list_digests(&self.blobs)
    }
}

/// Lists a directory whose entries are named by digest. Other entries are returned as `Err(path)`.
pub(crate) fn list_digests(dir: &Path) -> Result<Vec<Result<Digest, PathBuf>>, DiskError> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(dir).on("list", dir)? {
        let entry = entry.on("list", dir)?;
        let digest = entry
            .file_name()
            .to_str()
            .and_then(|name| Digest::from_hex(name).ok());
        entries.push(digest.ok_or_else(|| entry.path()));
    }
    Ok(entries)
}

/// Makes the changes to a directory's entries durable.
pub fn sync_directory(path: &Path) -> Result<(), DiskError> {
    File::open(path).and_then(|dir| dir.sync_all()).on("sync", path)
}

/// The staging directory of one operation. Removed with its contents on drop.
#[derive(Debug)]
pub(crate) struct StageDir {
    path: PathBuf,
    next: AtomicU64,
}

impl StageDir {
    /// Returns an unused path in the directory.
    pub(crate) fn unique_path(&self) -> PathBuf {
        self.path
            .join(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a file and returns a writer that hashes its content.
    pub(crate) fn blob_writer(&self) -> Result<BlobWriter, DiskError> {
        let path = self.unique_path();
        let file = File::create_new(&path).on("create", &path)?;
        Ok(BlobWriter {
            file,
            path,
            hasher: Sha256::new(),
            size: 0,
        })
    }

    /// Stages `bytes` as a blob.
    pub(crate) fn put(&self, bytes: &[u8]) -> Result<StagedBlob, DiskError> {
        let mut writer = self.blob_writer()?;
        writer.write_all(bytes).on("write", &writer.path.clone())?;
        Ok(writer.finish())
    }
}

impl Drop for StageDir {
    fn drop(&mut self) {
        if let Err(error) = tree::remove_tree(&self.path) {
            tracing::warn!(
                path = %self.path.display(),
                error = &error as &dyn std::error::Error,
                "cannot remove a staging directory; it will be removed at the next start"
            );
        }
    }
}

/// Hashes and writes a blob.
#[derive(Debug)]
pub(crate) struct BlobWriter {
    file: File,
    path: PathBuf,
    hasher: Sha256,
    size: u64,
}

impl BlobWriter {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the staged blob. It is not synced yet: a commit syncs the file system once for all its files.
    pub(crate) fn finish(self) -> StagedBlob {
        StagedBlob {
            digest: Digest::from_hasher(self.hasher),
            size: self.size,
            path: self.path,
        }
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        let step = self.size / WRITEBACK_BYTES;
        self.size += written as u64;
        if self.size / WRITEBACK_BYTES > step {
            start_writeback(self.file.as_fd());
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_visible_only_after_commit() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let content = BlobStore::open(scratch.path()).expect("open");
        let stage = content.stage().expect("stage");
        let blob = stage.put(b"hello").expect("put");
        assert!(!content.has(&blob.digest));
        content.commit(&blob).expect("commit");
        drop(stage);
        assert_eq!(content.read(&blob.digest, 100).expect("read"), b"hello");
        assert!(matches!(
            content.read(&blob.digest, 4),
            Err(BlobError::TooLarge { .. })
        ));
        std::fs::write(content.path(&blob.digest), b"hellO").expect("tamper");
        assert!(matches!(
            content.read(&blob.digest, 100),
            Err(BlobError::Changed { .. })
        ));
        assert_eq!(
            std::fs::read_dir(scratch.path().join("tmp"))
                .expect("tmp")
                .count(),
            0
        );
    }

    #[test]
    fn open_removes_crash_leftovers() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let content = BlobStore::open(scratch.path()).expect("open");
        let stage = content.stage().expect("stage");
        std::fs::write(stage.unique_path(), b"half").expect("write");
        let _never_dropped = std::mem::ManuallyDrop::new(stage);
        drop(content);
        BlobStore::open(scratch.path()).expect("open again");
        assert_eq!(
            std::fs::read_dir(scratch.path().join("tmp"))
                .expect("tmp")
                .count(),
            0
        );
    }
}
