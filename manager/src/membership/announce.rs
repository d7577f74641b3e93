//! Tells the cluster that this node's manager runs, and where: at each start, and whenever the store says otherwise.
//!
//! A new manager has no state and no leader yet; it becomes a member by this, through any manager that it knows.

use crate::{driver::Handle, node_events::NodeEvents, transport::Addresses};
use shoal_api::{
    call::Managers,
    v1::{self, members_client::MembersClient},
};
use shoal_core::{
    model::{ManagerStatus, NodeId, Role},
    request::Request,
    store::{ENTRY_VERSION, StoreView},
};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Between tries: managers that start together find a leader within a second.
const RETRY: Duration = Duration::from_millis(500);

/// A manager that has moved may hear from no leader before it is announced. After this time it asks the others to pass that on.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Announcer {
    pub(crate) node: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) key_digest: [u8; 32],
    pub(crate) handle: Handle,
    pub(crate) managers: Managers,
    pub(crate) addresses: Addresses,
    /// Why the cluster does not take the announcement, if so.
    pub(crate) problem: watch::Sender<Option<String>>,
}

impl Announcer {
    /// Announces for as long as it is polled.
    pub(crate) async fn run(self) {
        let mut events = NodeEvents::new(self.handle.clone());
        loop {
            let address = self.addresses.of(self.raft_id);
            while let Some(manager) = self.news(&self.handle.view()) {
                match self.announce(manager).await {
                    Ok(()) => drop(self.problem.send_replace(None)),
                    Err(reason) => {
                        tracing::warn!(reason, "this manager could not announce itself to the cluster");
                        self.problem.send_replace(Some(reason));
                    }
                }
                // What was announced is here in a moment, or it is announced again.
                sleep(RETRY).await;
            }
            // The store knows it by now, whoever brought it there.
            self.problem.send_if_modified(|problem| problem.take().is_some());
            tokio::select! {
                _ = events.next() => {}
                () = self.addresses.changed_from(self.raft_id, address.as_deref()) => {}
            }
        }
    }

    /// What the store does not know yet. A node that was demoted has nothing to say.
    fn news(&self, view: &StoreView) -> Option<ManagerStatus> {
        let manager = ManagerStatus {
            raft_id: self.raft_id,
            address: self.addresses.of(self.raft_id).unwrap_or_default(),
            entry_version: ENTRY_VERSION,
        };
        if let Some(node) = view.node(&self.node) {
            let known = node.manager.as_ref();
            if node.spec.role == Role::Worker
                || (known == Some(&manager) && node.key_digest == Some(self.key_digest))
            {
                return None;
            }
        }
        Some(manager)
    }

    /// A manager that has a state, or knows no other one, will have a leader. One that joins has none before this.
    async fn await_leader(&self) {
        let joins = self.handle.view().cluster().is_none() && !self.managers.subscribe().borrow().is_empty();
        if !joins {
            let own = self.raft_id;
            let mut leader = self.handle.leader();
            let known = leader.wait_for(|now| now.established || now.leader.is_some_and(|id| id != own));
            // It fails when the driver has ended.
            drop(known.await);
        }
    }

    fn has_moved(&self) -> bool {
        let view = self.handle.view();
        let stored = view.node(&self.node).and_then(|node| node.manager.as_ref());
        stored.is_some_and(|stored| self.addresses.of(self.raft_id).as_ref() != Some(&stored.address))
    }

    async fn announce(&self, manager: ManagerStatus) -> Result<(), String> {
        while timeout(LEADER_PATIENCE, self.await_leader()).await.is_err() && !self.has_moved() {}
        // A sole manager need not be reachable from itself.
        if self.handle.leader().borrow().established {
            let announce = Request::Announce {
                node: self.node.clone(),
                manager,
                key_digest: self.key_digest,
            };
            let written = self.handle.propose(announce, None).await;
            return written.map(drop).map_err(|error| error.to_string());
        }
        let mut known = self.addresses.all();
        known.remove(&self.raft_id);
        if !known.is_empty() {
            self.managers.set(known.into_values().collect());
        }
        let connection = self.managers.connect().await.map_err(|error| error.explained())?;
        let request = v1::AnnounceRequest {
            manager: Some(v1::ManagerAddress {
                node_id: self.node.to_string(),
                raft_id: manager.raft_id,
                address: manager.address,
            }),
            entry_version: manager.entry_version,
            key_digest: self.key_digest.to_vec(),
        };
        match MembersClient::new(connection.channel).announce(request).await {
            Ok(_) => Ok(()),
            Err(status) => {
                self.managers.avoid(&connection.address);
                Err(status.message().to_owned())
            }
        }
    }
}
