//! The `Members` service: calls between managers other than Raft.
//!
//! A manager announces itself to the leader, which records its address. The membership reconciler does the
//! rest.

use super::write_error_status;
use crate::{access::caller_node, driver::DriverHandle, streams::StreamBroker, transport::ManagerAddresses};
use shoal_api::{
    convert::{Details, Malformed, status},
    v1::{self, ErrorCode, members_server::Members},
};
use shoal_core::{model::ManagerStatus, request::Request as Write, store::StoreView};
use tonic::{Request, Response, Status};

#[derive(Debug)]
pub struct MembersService {
    handle: DriverHandle,
    broker: StreamBroker,
    raft_id: u64,
    addresses: ManagerAddresses,
}

impl MembersService {
    pub(crate) fn new(
        handle: DriverHandle,
        broker: StreamBroker,
        raft_id: u64,
        addresses: ManagerAddresses,
    ) -> Self {
        Self {
            handle,
            broker,
            raft_id,
            addresses,
        }
    }
}

/// Returns the addresses of the managers in the store, sorted by Raft id.
pub(super) fn manager_addresses(view: &StoreView) -> Vec<v1::ManagerAddress> {
    let mut managers: Vec<_> = view
        .managers()
        .filter_map(|node| {
            let manager = node.manager.as_ref()?;
            Some(v1::ManagerAddress {
                node_id: node.id.to_string(),
                raft_id: manager.raft_id,
                address: manager.address.clone(),
            })
        })
        .collect();
    managers.sort_by_key(|manager| manager.raft_id);
    managers
}

#[tonic::async_trait]
impl Members for MembersService {
    async fn announce(
        &self,
        request: Request<v1::AnnounceRequest>,
    ) -> Result<Response<v1::AnnounceResponse>, Status> {
        let node = caller_node(request.extensions()).ok_or_else(|| {
            let message = "only a manager can announce itself";
            status(Details::new(ErrorCode::Forbidden, message))
        })?;
        let message = request.into_inner();
        let manager = message
            .manager
            .ok_or_else(|| Malformed::new("manager", "is missing"))?;
        let key_digest: [u8; 32] = message.key_digest.as_slice().try_into().map_err(|_length| {
            let found = format!("expected 32 bytes, found {}", message.key_digest.len());
            Malformed::new("key_digest", found)
        })?;
        if manager.raft_id == 0 || manager.address.is_empty() {
            return Err(Malformed::new("manager", "expected a Raft id and host:port").into());
        }
        let manager = ManagerStatus {
            raft_id: manager.raft_id,
            address: manager.address,
            entry_version: message.entry_version,
        };
        let announce = Write::Announce {
            node,
            manager,
            key_digest,
        };
        self.handle
            .propose_unattended(announce, None)
            .await
            .map_err(write_error_status)?;
        let managers = manager_addresses(&self.handle.view());
        Ok(Response::new(v1::AnnounceResponse { managers }))
    }

    async fn identify(
        &self,
        _: Request<v1::IdentifyRequest>,
    ) -> Result<Response<v1::IdentifyResponse>, Status> {
        Ok(Response::new(v1::IdentifyResponse {
            raft_id: self.raft_id,
            address: self.addresses.get(self.raft_id).unwrap_or_default(),
        }))
    }

    async fn open_stream(
        &self,
        request: Request<v1::OpenStreamRequest>,
    ) -> Result<Response<v1::OpenStreamResponse>, Status> {
        let message = request.into_inner();
        let node = message
            .node_id
            .parse()
            .map_err(|e| Malformed::new("node_id", e))?;
        let stream = message
            .stream
            .ok_or_else(|| Malformed::new("stream", "is missing"))?;
        let asked = self.broker.send_local(&node, stream).is_ok();
        Ok(Response::new(v1::OpenStreamResponse { asked }))
    }
}
