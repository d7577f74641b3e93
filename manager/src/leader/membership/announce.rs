//! Announces this node's manager and its address to the cluster, at startup and whenever the store disagrees.
//!
//! A new manager has no state and no leader yet. It becomes a member by announcing itself through any manager
//! that it knows.

use crate::{driver::DriverHandle, node_events::NodeEvents, transport::ManagerAddresses};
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

/// The retry interval. Managers that start together elect a leader within a second.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long a manager whose address has changed waits for a leader. The leader may still be using the old
/// address, so after this time the announcement is sent through the other managers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Announcer {
    pub(crate) node: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) key_digest: [u8; 32],
    pub(crate) handle: DriverHandle,
    pub(crate) managers: Managers,
    pub(crate) addresses: ManagerAddresses,
    /// The reason why the announcement fails, if it does.
    pub(crate) problem: watch::Sender<Option<String>>,
}

impl Announcer {
    /// Keeps the announcement up to date until dropped.
    pub(crate) async fn run(self) {
        let mut events = NodeEvents::new(self.handle.clone());
        loop {
            let address = self.addresses.get(self.raft_id);
            while let Some(manager) = self.pending_announcement(&self.handle.view()) {
                match self.announce(manager).await {
                    Ok(()) => drop(self.problem.send_replace(None)),
                    Err(reason) => {
                        tracing::warn!(reason, "cannot announce this manager to the cluster");
                        self.problem.send_replace(Some(reason));
                    }
                }
                // Give a successful announcement time to reach the local store, or it would be sent again.
                sleep(RETRY_INTERVAL).await;
            }
            // The store is up to date, so clear any error: an attempt that seemed to fail may have succeeded.
            self.problem.send_if_modified(|problem| problem.take().is_some());
            tokio::select! {
                _ = events.next() => {}
                () = self.addresses.changed_from(self.raft_id, address.as_deref()) => {}
            }
        }
    }

    /// Returns the status to announce, or `None` if the store is up to date or the node was demoted.
    fn pending_announcement(&self, view: &StoreView) -> Option<ManagerStatus> {
        let manager = ManagerStatus {
            raft_id: self.raft_id,
            address: self.addresses.get(self.raft_id).unwrap_or_default(),
            entry_version: ENTRY_VERSION,
        };
        if let Some(node) = view.node(&self.node) {
            let stored = node.manager.as_ref();
            if node.spec.role == Role::Worker
                || (stored == Some(&manager) && node.key_digest == Some(self.key_digest))
            {
                return None;
            }
        }
        Some(manager)
    }

    /// Waits for a leader, unless this manager is joining: it cannot have a leader before it is announced.
    async fn await_leader(&self) {
        let is_joining =
            self.handle.view().cluster().is_none() && !self.managers.subscribe().borrow().is_empty();
        if !is_joining {
            let own = self.raft_id;
            let mut leader = self.handle.leader();
            let has_leader = leader.wait_for(|now| now.established || now.leader.is_some_and(|id| id != own));
            // An error means that the driver has exited.
            drop(has_leader.await);
        }
    }

    fn has_moved(&self) -> bool {
        let view = self.handle.view();
        let stored = view.node(&self.node).and_then(|node| node.manager.as_ref());
        stored.is_some_and(|stored| self.addresses.get(self.raft_id).as_ref() != Some(&stored.address))
    }

    async fn announce(&self, manager: ManagerStatus) -> Result<(), String> {
        while timeout(LEADER_TIMEOUT, self.await_leader()).await.is_err() && !self.has_moved() {}
        // On the leader, propose directly instead of over the network: a sole manager may not be able to
        // reach its own address.
        if self.handle.leader().borrow().established {
            let announce = Request::Announce {
                node: self.node.clone(),
                manager,
                key_digest: self.key_digest,
            };
            let written = self.handle.propose_unattended(announce, None).await;
            return written.map(drop).map_err(|error| error.to_string());
        }
        let mut others = self.addresses.all();
        others.remove(&self.raft_id);
        if !others.is_empty() {
            self.managers.set(others.into_values().collect());
        }
        let connection = self
            .managers
            .connect()
            .await
            .map_err(|error| error.full_message())?;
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
