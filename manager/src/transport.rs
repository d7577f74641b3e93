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

/// The ALPN name of connections that carry only these messages. It means HTTP/2, and lets the receiver serve them
/// on a thread of their own.
pub(crate) const RAFT_PROTOCOL: &[u8] = b"shoal-raft";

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
        members.spawn(self.clone().sync_addresses(outbox.clone()));
        loop {
            let mailbox = outbox.next_mailbox().await;
            let link = Arc::new(MemberLink::new(self.clone(), outbox.clone(), mailbox));
            members.spawn(link.run());
        }
    }

    /// Keeps the manager addresses in sync with the store, and has a link created for each manager.
    async fn sync_addresses(self, outbox: Outbox) {
        let mut events = NodeEvents::new(self.handle);
        loop {
            self.addresses.update_from_store(&events.next().await);
            for member in self
                .addresses
                .all()
                .into_keys()
                .filter(|member| *member != self.raft_id)
            {
                outbox.mailbox(member);
            }
        }
    }
}
