//! Selects the entry format that a leader writes, raises an older store, and finalises an upgrade.
//!
//! The store records the newest supported format on each manager's node. It also records the newest format
//! applied so far, so the cluster never returns to an older one. `shoal_core::plan::upgrade` decides when it moves on.

use super::{Leadership, Now, StateMachine, propose::Origin};
use shoal_core::{
    model::Node,
    plan::upgrade,
    request::{self, Request, RequestContext, rejection::Rejection},
    store::{ENTRY_VERSION, StoreView, format::PREVIOUS_RELEASE},
};
use std::time::Duration;

/// The longest time without an entry while an upgrade is pending. A new leader continues from the cluster time of the last
/// entry, so an idle cluster would otherwise lose the part of the week that has passed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);

impl StateMachine {
    /// Returns the format for an entry that is planned against `view`, for `request` or else for the planner.
    pub(crate) fn entry_version(&self, view: &StoreView, request: Option<&Request>) -> u32 {
        if self.check_managers(view).is_err() {
            view.version()
        } else if upgrade::is_pending(view) && !request.is_some_and(Request::finalizes_upgrade) {
            PREVIOUS_RELEASE
        } else {
            self.supported_version(view)
        }
    }

    /// Rejects an older store while another manager could not read it once it is raised.
    pub(crate) fn check_managers(&self, view: &StoreView) -> Result<(), Rejection> {
        let is_own = |node: &Node| {
            node.manager
                .as_ref()
                .is_some_and(|manager| manager.raft_id == self.raft_id())
        };
        upgrade::check_managers(view, is_own)
    }

    /// Raises an older store to the previous release's format, and completes the objects that older formats have stored.
    /// Returns whether the leader may plan.
    pub(crate) fn migrate(&mut self, now: Now) -> bool {
        let Leadership::Leading(leading) = &self.leadership else {
            return true;
        };
        if self.is_migrated {
            return true;
        }
        let view = leading.overlay.clone();
        if !self.may_propose() || self.check_managers(&view).is_err() {
            return false;
        }
        let at = leading.cluster_time(now);
        let version = self.entry_version(&view, None);
        let mut ctx = RequestContext {
            ids: &mut self.config.ids,
            now: at,
            table_progress: self.planning.dropped(&view, at),
            wall: now.wall,
            version,
        };
        let changes = request::migrate(&view, &mut ctx);
        if changes.is_empty() && view.cluster().is_some() && view.version() < version {
            self.propose_empty(version, now);
        }
        // The planner must observe these changes like a user's.
        self.propose_split(changes, Origin::User, now);
        self.is_migrated = true;
        true
    }

    /// Finalises a pending upgrade if all nodes have run this release for long enough, or records the time that has passed.
    pub(crate) fn advance_upgrade(&mut self, now: Now) {
        let Leadership::Leading(leading) = &self.leadership else {
            return;
        };
        let view = &leading.overlay;
        let at = leading.cluster_time(now);
        let version = if upgrade::is_due(view, at) && self.supported_version(view) == ENTRY_VERSION {
            ENTRY_VERSION
        } else if upgrade::is_pending(view) && at.since(view.now()) >= CHECKPOINT_INTERVAL {
            self.entry_version(view, None)
        } else {
            return;
        };
        if self.may_propose() {
            self.propose_empty(version, now);
        }
    }

    fn propose_empty(&mut self, version: u32, now: Now) {
        if let Some(encoded) = self.encode(None, Vec::new(), version, now) {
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
            .clamp(PREVIOUS_RELEASE, ENTRY_VERSION)
    }
}

/// Returns the newest format that a member supports, or 0 if it has not announced one.
fn member_version(view: &StoreView, raft_id: u64) -> u32 {
    let managers = view.managers().filter_map(|node| node.manager.as_ref());
    let manager = managers.into_iter().find(|manager| manager.raft_id == raft_id);
    manager.map_or(0, |manager| manager.entry_version)
}
