//! The driver's interface to the log, independent of the backend.
//!
//! `write` returns once the batches are durable (fdatasync). Batches are written atomically and in order.

use super::StorageError;
use shoal_machine::{DiskState, PersistBatch};
use std::fmt;

pub trait LogStore: fmt::Debug + Send {
    /// Reads the raw persisted state, which `shoal_machine::restore` turns into a starting state.
    fn restore(&mut self) -> Result<DiskState, StorageError>;

    /// Writes the batches in one transaction. After an error none of them has taken effect, and they may be
    /// retried.
    fn write(&mut self, batches: &[PersistBatch]) -> Result<(), StorageError>;
}
