//! Splits a snapshot of the store into messages of bounded size, for watches.

use crate::{batch::Batches, v1};
use shoal_core::store::Object;

/// Batches objects lazily, so that a large store is never held in memory twice.
pub fn snapshot_batches(objects: impl Iterator<Item = Object>) -> impl Iterator<Item = v1::SnapshotBatch> {
    Batches::new(objects.map(v1::Object::from)).map(|objects| v1::SnapshotBatch { objects })
}
