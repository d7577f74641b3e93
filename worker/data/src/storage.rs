//! The files of a backup store, in a folder or an S3 bucket.

mod folder;
mod s3;

use crate::error::Result;
use bytes::Bytes;
use shoal_core::model::StoreLocation;
use std::{collections::BTreeSet, ops::Range, time::Duration};

/// A transfer that is slower than this counts as hanging.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;

/// Paths are relative to the store, with `/` between their components.
pub(crate) trait Storage: Send + Sync {
    /// Returns the name and size of each file in a directory and its subdirectories.
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>>;

    /// Returns the names of a directory's subdirectories.
    fn directories(&self, dir: &str) -> Result<BTreeSet<String>>;

    /// Returns a file or a part of it, or `None` if it is missing or too short.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// Stores a file durably. A failure leaves no partial file.
    fn write(&self, path: &str, content: Vec<Bytes>) -> Result<()>;

    /// Removes a file if it exists.
    fn remove(&self, path: &str) -> Result<()>;

    /// Creates the store itself, but not the folder or bucket that contains it.
    fn create_store(&self) -> Result<()> {
        Ok(())
    }

    /// Creates a directory and its parents within the store.
    fn create_dir(&self, _path: &str) -> Result<()> {
        Ok(())
    }

    /// Removes the temporary files that killed processes have left below a directory.
    fn remove_abandoned(&self, _dir: &str) -> Result<()> {
        Ok(())
    }
}

pub(crate) fn connect(location: &StoreLocation) -> Result<Box<dyn Storage>> {
    Ok(match location {
        StoreLocation::Folder(path) => Box::new(folder::Folder::new(path)?),
        StoreLocation::S3(bucket) => Box::new(s3::Bucket::new(bucket)?),
    })
}

/// Returns the longest time that a transfer may take.
fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}
