//! The roles of nodes and the addresses of managers, which each session sends to its node.
//!
//! It is computed once for all sessions whenever a node changes. Each session compares it with what it last
//! sent.

use crate::{driver::DriverHandle, node_events::NodeEvents, services::members::manager_addresses};
use shoal_api::v1;
use shoal_core::{
    dispatcher::Position,
    model::{NodeId, Role},
    store::StoreView,
};
use std::collections::BTreeMap;
use tokio::sync::watch;

#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    /// The position of the state from which it was computed.
    position: Position,
    managers: Vec<v1::ManagerAddress>,
    roles: BTreeMap<NodeId, Role>,
}

impl Roster {
    fn from_view(view: &StoreView) -> Self {
        Self {
            position: Position::of(view),
            managers: manager_addresses(view),
            roles: view
                .nodes()
                .map(|node| (node.id.clone(), node.spec.role))
                .collect(),
        }
    }

    /// Returns a node's membership message, or `None` if the node is not known here yet. The manager list is
    /// rotated per node to spread the sessions.
    pub(super) fn membership(&self, node: &NodeId) -> Option<v1::Membership> {
        let role = *self.roles.get(node)?;
        let mut managers = self.managers.clone();
        let number: usize = node.as_str().bytes().map(usize::from).sum();
        if let Some(first) = number.checked_rem(managers.len()) {
            managers.rotate_left(first);
        }
        Some(v1::Membership {
            role: v1::Role::from(role).into(),
            managers,
            position: Some(self.position.into()),
        })
    }
}

/// Keeps the roster in sync with the store until dropped.
pub(crate) async fn sync_roster(handle: DriverHandle, roster: watch::Sender<Roster>) {
    let mut events = NodeEvents::new(handle);
    loop {
        let now = Roster::from_view(&events.next().await);
        roster.send_if_modified(|before| {
            let changed = before.managers != now.managers || before.roles != now.roles;
            *before = now;
            changed
        });
    }
}
