//! Finds the other managers when the stored addresses are out of date, which needs no leader.
//!
//! This manager asks who answers at each address that its node knows. Its next Raft message to that member carries its own
//! address, so one address is enough for two managers to find each other.

use crate::{driver::Handle, transport::Addresses};
use futures::future::join_all;
use shoal_api::{
    call::Managers,
    v1::{IdentifyRequest, members_client::MembersClient},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Between searches while there is no leader; an election takes less.
const PAUSE: Duration = Duration::from_secs(1);

/// Longer than three round trips across the world.
const PATIENCE: Duration = Duration::from_secs(2);

/// Lets the node update a running manager's own address, and the addresses at which it looks for others. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Discovery {
    raft_id: u64,
    addresses: Addresses,
    candidates: watch::Sender<Vec<String>>,
}

impl Discovery {
    pub(crate) fn new(raft_id: u64, addresses: Addresses, candidates: Vec<String>) -> Self {
        Self {
            raft_id,
            addresses,
            candidates: watch::Sender::new(candidates),
        }
    }

    pub fn raft_id(&self) -> u64 {
        self.raft_id
    }

    /// Sets the `host:port` that this manager advertises.
    pub fn advertise(&self, address: String) {
        self.addresses.own(self.raft_id, address);
    }

    /// Sets the `host:port` addresses at which other managers may be.
    pub fn look_at(&self, candidates: Vec<String>) {
        self.candidates.send_replace(candidates);
    }

    /// Searches while there is no leader, until the driver has ended.
    pub(crate) async fn run(self, handle: Handle, managers: Managers) {
        let mut leader = handle.leader();
        while leader.wait_for(|state| state.leader.is_none()).await.is_ok() {
            sleep(PAUSE).await;
            if leader.borrow().leader.is_some() {
                continue;
            }
            let mut candidates: BTreeSet<String> = self.addresses.all().into_values().collect();
            candidates.extend(self.candidates.borrow().iter().cloned());
            let asked = candidates
                .iter()
                .map(|address| timeout(PATIENCE, self.identify(&managers, address)));
            join_all(asked).await;
        }
    }

    async fn identify(&self, managers: &Managers, address: &str) {
        let Ok(connection) = managers.connect_to(address).await else {
            return;
        };
        let answer = MembersClient::new(connection.channel)
            .identify(IdentifyRequest {})
            .await;
        if let Ok(member) = answer.map(tonic::Response::into_inner)
            && !member.address.is_empty()
        {
            self.addresses.heard(member.raft_id, member.address);
        }
    }
}
