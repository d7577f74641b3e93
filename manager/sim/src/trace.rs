//! A hash of all events in a run. Two runs with the same seed must produce the same hash.
//!
//! The world updates it at each step. It never influences the run.

use std::hash::{DefaultHasher, Hash, Hasher as _};

#[derive(Debug, Default)]
pub(super) struct Trace(DefaultHasher);

impl Trace {
    pub(super) fn add(&mut self, value: impl Hash) {
        value.hash(&mut self.0);
    }

    pub(super) fn finish(&self) -> u64 {
        self.0.finish()
    }
}
