//! The other managers, asked for the one that a node has its session with.
//!
//! All are asked at once; the one that has the session tells the node to dial this manager.

use crate::{driver::Handle, transport::Addresses};
use shoal_api::{
    call::Managers,
    v1::{OpenStreamRequest, StreamRequest, members_client::MembersClient},
};
use shoal_core::model::{NodeId, NodeState};
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// A manager that has not answered in this time has no sessions any more.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Others {
    raft_id: u64,
    handle: Handle,
    managers: Managers,
    addresses: Addresses,
}

impl Others {
    pub(crate) fn new(raft_id: u64, handle: &Handle, managers: &Managers, addresses: &Addresses) -> Self {
        Self {
            raft_id,
            handle: handle.clone(),
            managers: managers.clone(),
            addresses: addresses.clone(),
        }
    }

    /// Whether the cluster takes the node for alive. If it has no session, it is about to open one or to be marked down.
    pub(super) fn is_ready(&self, node: &NodeId) -> bool {
        let view = self.handle.view();
        view.node(node)
            .is_some_and(|node| node.status.state == NodeState::Ready)
    }

    /// True once a manager has passed the request on to the node.
    pub(super) async fn ask(&self, node: &NodeId, stream: StreamRequest) -> bool {
        let Some(own) = self.addresses.of(self.raft_id) else {
            return false;
        };
        let request = OpenStreamRequest {
            node_id: node.to_string(),
            stream: Some(StreamRequest {
                manager: own,
                ..stream
            }),
        };
        let mut asked = JoinSet::new();
        for (member, address) in self.addresses.all() {
            if member != self.raft_id {
                let (managers, request) = (self.managers.clone(), request.clone());
                asked.spawn(timeout(PATIENCE, ask(managers, address, request)));
            }
        }
        while let Some(answer) = asked.join_next().await {
            if matches!(answer, Ok(Ok(true))) {
                return true;
            }
        }
        false
    }
}

async fn ask(managers: Managers, address: String, request: OpenStreamRequest) -> bool {
    let Ok(connection) = managers.connect_to(&address).await else {
        return false;
    };
    let answer = MembersClient::new(connection.channel).open_stream(request).await;
    answer.is_ok_and(|answer| answer.into_inner().asked)
}
