//! The replicated store: sorted copy-on-write tables that only `apply` changes.
//!
//! The state machine applies committed entries in log order; everything else reads a `StoreView`. Applying is
//! deterministic and infallible, so members that have applied the same log have the same state and digest.
//! The store never plans, validates or reads a clock.

pub mod check;
mod digest;
mod edits;
mod entry;
mod export;
pub mod format;
pub mod node_identity;
pub mod node_scope;
mod numbers;
mod object;
pub mod registry;
pub mod resolve;
pub mod restore;
pub mod stack_history;
mod tables;
#[cfg(test)]
mod tests;
pub mod transfer;
pub mod user_scope;
mod view;

pub use digest::DIGEST_VERSION;
pub use entry::{
    ApplyOutcome, DigestCheck, DropReason, ENTRY_VERSION, Entry, Event, EventKind, RequestOutcome,
};
pub use export::{ImportError, StoreExport};
pub use numbers::AddressHolder;
pub(crate) use numbers::held_by_task;
pub use object::{Change, Object, ObjectKey, ObjectKind};
pub use tables::{MAX_UNTIMED_REQUESTS, REQUEST_RETENTION};
pub use view::StoreView;

use digest::HashSum;

/// The applied state and its digest.
#[derive(Clone, Debug, Default)]
pub struct Store {
    view: StoreView,
    sum: HashSum,
}

impl Store {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one entry, unless its epoch, term or base state is outdated or its request was already
    /// applied. `index` and `raft_term` are those of the Raft entry.
    pub fn apply(&mut self, index: u64, raft_term: u64, entry: Entry) -> ApplyOutcome {
        let request = entry.request.clone();
        let mut expired = Vec::new();
        let applied = self
            .view
            .apply_tracking_expiry(index, raft_term, entry, &mut expired);
        if let ApplyOutcome::Applied(events) = &applied {
            for event in events {
                self.sum.record(event);
            }
            if let Some(request) = &request
                && let Some(outcome) = self.view.request_outcome(request)
            {
                self.sum.add_request((request, outcome));
            }
            for (request, outcome) in &expired {
                self.sum.subtract_request((request, outcome));
            }
        }
        applied
    }

    /// Advances past a Raft entry that carries no transaction.
    pub fn skip(&mut self, index: u64) {
        self.view.skip(index);
    }

    /// Returns a snapshot in O(1).
    pub fn snapshot(&self) -> StoreView {
        self.view.clone()
    }

    pub fn view(&self) -> &StoreView {
        &self.view
    }

    /// Returns the state digest, which is equal on all members that have applied the same entries.
    pub fn digest(&self) -> [u8; 32] {
        self.sum.finish(&self.view)
    }
}
