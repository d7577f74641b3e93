//! The transport between managers, for Raft messages and worker session messages.
//!
//! The driver puts outgoing messages into the `Outbox`, which never blocks. `Transport` sends them to the
//! other members, and `RaftService` passes incoming ones to the driver. Messages may be lost or delayed,
//! which Raft tolerates.

mod addresses;
mod outbox;
mod receive;
mod send;
mod wire;

pub(crate) use addresses::ManagerAddresses;
pub(crate) use outbox::Outbox;
pub(crate) use receive::RaftService;

use crate::{driver::DriverHandle, node_events::NodeEvents};
use send::MemberLink;
use shoal_api::call::Managers;
use shoal_core::model::ClusterId;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Metadata keys of calls between managers: the sender's Raft id and its `host:port`.
const RAFT_ID_HEADER: &str = "shoal-raft-id";
const ADDRESS_HEADER: &str = "shoal-address";

/// Sends messages to the other members.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: u64,
    pub(crate) handle: DriverHandle,
    pub(crate) managers: Managers,
    pub(crate) addresses: ManagerAddresses,
}

impl Transport {
    /// Sends all messages from the outbox until dropped.
    pub(crate) async fn run(self, outbox: Outbox) {
        let mut members = JoinSet::new();
        members.spawn(sync_addresses(self.handle.clone(), self.addresses.clone()));
        loop {
            let mailbox = outbox.next_mailbox().await;
            let link = Arc::new(MemberLink::new(self.clone(), mailbox));
            members.spawn(link.run());
        }
    }
}

/// Keeps the manager addresses in sync with the store.
async fn sync_addresses(handle: DriverHandle, addresses: ManagerAddresses) {
    let mut events = NodeEvents::new(handle);
    loop {
        addresses.update_from_store(&events.next().await);
    }
}
