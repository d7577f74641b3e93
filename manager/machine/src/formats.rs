//! Selects the entry format that a leader writes: the newest one that every member supports.
//!
//! The store records the newest supported format on each manager's node. It also records the newest format
//! applied so far, so the cluster never downgrades.

use super::StateMachine;
use shoal_core::store::{ENTRY_VERSION, OLDEST_VERSION, StoreView};

impl StateMachine {
    /// Returns the format version for an entry planned against `view`.
    pub(crate) fn entry_version(&self, view: &StoreView) -> u32 {
        if view.version() >= ENTRY_VERSION {
            return ENTRY_VERSION;
        }
        let others = self.members().into_iter().filter(|id| *id != self.raft_id());
        let oldest = others.map(|id| supported_version(view, id)).min();
        oldest
            .unwrap_or(ENTRY_VERSION)
            .clamp(view.version(), ENTRY_VERSION)
    }
}

/// Returns the newest format that a member supports, or the oldest format if the member has not announced
/// one.
fn supported_version(view: &StoreView, raft_id: u64) -> u32 {
    let managers = view.managers().filter_map(|node| node.manager.as_ref());
    let manager = managers.into_iter().find(|manager| manager.raft_id == raft_id);
    manager.map_or(OLDEST_VERSION, |manager| {
        manager.entry_version.max(OLDEST_VERSION)
    })
}
