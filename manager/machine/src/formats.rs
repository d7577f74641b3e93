//! Selects the entry format that a leader writes, and finalises an upgrade.
//!
//! The store records the newest supported format on each manager's node. It also records the newest format
//! applied so far, so the cluster never returns to an older one. `shoal_core::plan::upgrade` decides when it moves on.

use super::{Leadership, Now, StateMachine, propose::Origin};
use shoal_core::{
    plan::upgrade,
    request::Request,
    store::{ENTRY_VERSION, OLDEST_VERSION, StoreView, format},
};
use std::time::Duration;

/// The longest time without an entry while an upgrade is pending. A new leader continues from the cluster time of the last
/// entry, so an idle cluster would otherwise lose the part of the week that has passed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);

impl StateMachine {
    /// Returns the format for an entry that is planned against `view`, for `request` or else for the planner.
    pub(crate) fn entry_version(&self, view: &StoreView, request: Option<&Request>) -> u32 {
        let supported = self.supported_version(view);
        match upgrade::is_pending(view) && !request.is_some_and(Request::finalizes_upgrade) {
            true => supported.min(format::PREVIOUS_RELEASE),
            false => supported,
        }
    }

    /// Finalises a pending upgrade if all nodes have run this release for long enough, or records the time that has passed.
    pub(crate) fn advance_upgrade(&mut self, now: Now) {
        let Leadership::Leading(leading) = &self.leadership else {
            return;
        };
        let (view, at) = (&leading.overlay, leading.cluster_time(now));
        let version = if upgrade::is_due(view, at) && self.supported_version(view) == ENTRY_VERSION {
            ENTRY_VERSION
        } else if upgrade::is_pending(view) && at.since(view.now()) >= CHECKPOINT_INTERVAL {
            self.entry_version(view, None)
        } else {
            return;
        };
        if self.may_propose()
            && let Some(encoded) = self.encode(None, Vec::new(), version, now)
        {
            self.propose_encoded(encoded, Vec::new(), Origin::Planner);
        }
    }

    /// Returns the newest format that every member supports.
    fn supported_version(&self, view: &StoreView) -> u32 {
        if view.version() >= ENTRY_VERSION {
            return ENTRY_VERSION;
        }
        let others = self.members().into_iter().filter(|id| *id != self.raft_id());
        let oldest = others.map(|id| member_version(view, id)).min();
        oldest
            .unwrap_or(ENTRY_VERSION)
            .min(self.config.newest_format)
            .clamp(view.version(), ENTRY_VERSION)
    }
}

/// Returns the newest format that a member supports, or the oldest format if the member has not announced
/// one.
fn member_version(view: &StoreView, raft_id: u64) -> u32 {
    let managers = view.managers().filter_map(|node| node.manager.as_ref());
    let manager = managers.into_iter().find(|manager| manager.raft_id == raft_id);
    manager.map_or(OLDEST_VERSION, |manager| {
        manager.entry_version.max(OLDEST_VERSION)
    })
}
