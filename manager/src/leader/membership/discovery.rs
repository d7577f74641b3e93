//! Finds the other managers when the stored addresses are outdated. It works without a leader.
//!
//! This manager asks each address that its node knows for the Raft id of the manager there. Its next Raft
//! message to that member carries its own address, so one known address is enough for two managers to find
//! each other.

use crate::{driver::DriverHandle, transport::ManagerAddresses};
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

/// The interval between searches while there is no leader. Longer than an election.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for one address. Longer than three intercontinental round trips.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets the node update a running manager's own address and the candidate addresses of others. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Discovery {
    raft_id: u64,
    addresses: ManagerAddresses,
    candidates: watch::Sender<Vec<String>>,
}

impl Discovery {
    pub(crate) fn new(raft_id: u64, addresses: ManagerAddresses, candidates: Vec<String>) -> Self {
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
        self.addresses.set_own(self.raft_id, address);
    }

    /// Sets the `host:port` addresses at which other managers may be.
    pub fn set_candidates(&self, candidates: Vec<String>) {
        self.candidates.send_replace(candidates);
    }

    /// Searches whenever there is no leader, until the driver exits.
    pub(crate) async fn run(self, handle: DriverHandle, managers: Managers) {
        let mut leader = handle.leader();
        while leader.wait_for(|state| state.leader.is_none()).await.is_ok() {
            sleep(SEARCH_INTERVAL).await;
            if leader.borrow().leader.is_some() {
                continue;
            }
            let mut candidates: BTreeSet<String> = self.addresses.all().into_values().collect();
            candidates.extend(self.candidates.borrow().iter().cloned());
            let probes = candidates
                .iter()
                .map(|address| timeout(IDENTIFY_TIMEOUT, self.identify(&managers, address)));
            join_all(probes).await;
        }
    }

    async fn identify(&self, managers: &Managers, address: &str) {
        let Ok(connection) = managers.connect_to(address).await else {
            return;
        };
        let response = MembersClient::new(connection.channel)
            .identify(IdentifyRequest {})
            .await;
        if let Ok(member) = response.map(tonic::Response::into_inner)
            && !member.address.is_empty()
        {
            self.addresses.set_advertised(member.raft_id, member.address);
        }
    }
}
