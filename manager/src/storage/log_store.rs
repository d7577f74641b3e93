//! The log as the driver sees it, whatever holds it.
//!
//! `write` returns when the batches are durable: fdatasync, not a hint to the kernel. Batches go in
//! whole and in order or not at all.

use super::StorageError;
use shoal_machine::{PersistBatch, Restore};
use std::fmt;

pub trait LogStore: fmt::Debug + Send {
    /// Everything that a starting member needs, as it was written: `shoal_machine::restore` puts it together.
    fn restore(&mut self) -> Result<Restore, StorageError>;

    /// Writes the batches in one transaction. After an error nothing of them counts, and the same batches
    /// may be tried again.
    fn write(&mut self, batches: &[PersistBatch]) -> Result<(), StorageError>;
}
