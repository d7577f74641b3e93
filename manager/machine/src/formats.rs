//! Which entry format a leader writes: the newest one that every member understands.
//!
//! The store says of each manager's node what that manager understands. The state remembers the newest format in it, so
//! that the cluster never goes back.

use super::Machine;
use shoal_core::store::{ENTRY_VERSION, OLDEST_VERSION, StoreView};

impl Machine {
    /// The version to write an entry in that is planned against this state.
    pub(crate) fn entry_version(&self, view: &StoreView) -> u32 {
        if view.version() >= ENTRY_VERSION {
            return ENTRY_VERSION;
        }
        let others = self.members().into_iter().filter(|id| *id != self.raft_id());
        let oldest = others.map(|id| understood(view, id)).min();
        oldest
            .unwrap_or(ENTRY_VERSION)
            .clamp(view.version(), ENTRY_VERSION)
    }
}

/// A member that has not said it yet counts as the oldest.
fn understood(view: &StoreView, raft_id: u64) -> u32 {
    let managers = view.nodes().filter_map(|node| node.manager.as_ref());
    let manager = managers.into_iter().find(|manager| manager.raft_id == raft_id);
    manager.map_or(OLDEST_VERSION, |manager| {
        manager.entry_version.max(OLDEST_VERSION)
    })
}
