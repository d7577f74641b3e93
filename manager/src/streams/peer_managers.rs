//! Sends a stream request through whichever other manager has the node's session.
//!
//! All managers are queried at once. The one that has the session tells the node to dial this manager.

use crate::{driver::DriverHandle, transport::ManagerAddresses};
use shoal_api::{
    call::Managers,
    v1::{OpenStreamRequest, StreamRequest, members_client::MembersClient},
};
use shoal_core::model::{NodeId, NodeState};
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// The timeout per manager. One that does not respond within it has lost its sessions.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct PeerManagers {
    raft_id: u64,
    handle: DriverHandle,
    managers: Managers,
    addresses: ManagerAddresses,
}

impl PeerManagers {
    pub(crate) fn new(
        raft_id: u64,
        handle: &DriverHandle,
        managers: &Managers,
        addresses: &ManagerAddresses,
    ) -> Self {
        Self {
            raft_id,
            handle: handle.clone(),
            managers: managers.clone(),
            addresses: addresses.clone(),
        }
    }

    /// Returns whether the cluster considers the node alive. If it has no session, it is about to open one or
    /// to be marked down.
    pub(super) fn is_ready(&self, node: &NodeId) -> bool {
        let view = self.handle.view();
        view.node(node)
            .is_some_and(|node| node.status.state == NodeState::Ready)
    }

    /// Returns true once a manager has passed the request to a session of the node.
    pub(super) async fn forward(&self, node: &NodeId, stream: StreamRequest) -> bool {
        let Some(own) = self.addresses.get(self.raft_id) else {
            return false;
        };
        let request = OpenStreamRequest {
            node_id: node.to_string(),
            stream: Some(StreamRequest {
                manager: own,
                ..stream
            }),
        };
        let mut calls = JoinSet::new();
        for (member, address) in self.addresses.all() {
            if member != self.raft_id {
                let managers = self.managers.clone();
                let request = request.clone();
                calls.spawn(timeout(MANAGER_TIMEOUT, forward_via(managers, address, request)));
            }
        }
        while let Some(response) = calls.join_next().await {
            if matches!(response, Ok(Ok(true))) {
                // That session may be dead, and another manager may have the current one.
                calls.detach_all();
                return true;
            }
        }
        false
    }
}

async fn forward_via(managers: Managers, address: String, request: OpenStreamRequest) -> bool {
    let Ok(connection) = managers.connect_to(&address).await else {
        return false;
    };
    let response = MembersClient::new(connection.channel).open_stream(request).await;
    response.is_ok_and(|response| response.into_inner().asked)
}
