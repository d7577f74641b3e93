//! The `Raft` service: passes messages from other members to the local state machine.
//!
//! Each message carries its sender's Raft id. It is rejected if the local store assigns that id to a node
//! other than the one in the certificate. A removed node is cut off within a second.

use super::{ADDRESS_HEADER, ManagerAddresses, RAFT_ID_HEADER, wire::from_wire};
use crate::{
    access::{AccessGuard, Caller, caller_node},
    driver::{DriverHandle, WriteError},
};
use raft::eraftpb::Message;
use shoal_api::{
    convert::{Details, Malformed, raft_message, status},
    v1::{ErrorCode, PeerEnvelope, RaftEnvelope, RaftSendResponse, RaftSnapshotChunk, raft_server::Raft},
};
use shoal_core::{
    model::{ClusterId, NodeId},
    store::StoreView,
};
use shoal_machine::Input;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// How long a sender's authorization is cached.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum snapshot size: the state of about a million tasks. More would not fit in a manager's memory.
const MAX_SNAPSHOT_BYTES: u64 = 2 << 30;

#[derive(Debug)]
pub(crate) struct RaftService {
    pub(crate) cluster: ClusterId,
    pub(crate) handle: DriverHandle,
    pub(crate) guard: AccessGuard,
    pub(crate) addresses: ManagerAddresses,
    /// Ends the streams after the driver has exited. Until then they are needed for the leadership handover.
    pub(crate) shutdown: CancellationToken,
}

/// The authenticated sender of one stream.
struct RaftPeer {
    guard: AccessGuard,
    handle: DriverHandle,
    caller: Caller,
    node: NodeId,
    path: &'static str,
    /// The last verified Raft id and the time of that check.
    checked: Option<(u64, Instant)>,
}

impl RaftPeer {
    fn check(&mut self, raft_id: u64) -> Result<(), Status> {
        let is_recent = |(id, at): (u64, Instant)| id == raft_id && at.elapsed() < RECHECK_INTERVAL;
        if self.checked.is_some_and(is_recent) {
            return Ok(());
        }
        self.guard
            .check(self.path, &self.caller.peer)
            .map_err(|details| status(*details))?;
        if let Some(owner) = other_owner(&self.handle.view(), &self.node, raft_id) {
            let message = format!(
                "Raft id {raft_id} belongs to node {owner}, not to node {}",
                self.node
            );
            return Err(status(Details::new(ErrorCode::Forbidden, message)));
        }
        self.checked = Some((raft_id, Instant::now()));
        Ok(())
    }
}

/// Returns the node that owns this Raft id if it is not `node`. A new member does not know the owners until
/// it has caught up.
fn other_owner(view: &StoreView, node: &NodeId, raft_id: u64) -> Option<NodeId> {
    let has_raft_id = |manager: &shoal_core::model::ManagerStatus| manager.raft_id == raft_id;
    let mut owners = view
        .managers()
        .filter(|other| other.manager.as_ref().is_some_and(has_raft_id));
    owners
        .find(|owner| owner.id != *node)
        .map(|owner| owner.id.clone())
}

impl RaftService {
    fn sender<T>(&self, request: &Request<T>, path: &'static str) -> Result<RaftPeer, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let (Some(caller), Some(node)) = (caller, caller_node(request.extensions())) else {
            let message = "only a manager can send Raft messages";
            return Err(status(Details::new(ErrorCode::Forbidden, message)));
        };
        let mut sender = RaftPeer {
            guard: self.guard.clone(),
            handle: self.handle.clone(),
            caller,
            node,
            path,
            checked: None,
        };
        let text = |key| request.metadata().get(key).and_then(|value| value.to_str().ok());
        if let (Some(raft_id), Some(address)) = (
            text(RAFT_ID_HEADER).and_then(|id| id.parse().ok()),
            text(ADDRESS_HEADER),
        ) {
            sender.check(raft_id)?;
            self.addresses.set_advertised(raft_id, address.to_owned());
        }
        Ok(sender)
    }

    /// Returns the next message, or `None` if the stream has ended or this manager has stopped.
    async fn next<T>(&self, messages: &mut Streaming<T>) -> Result<Option<T>, Status> {
        tokio::select! {
            () = self.shutdown.cancelled() => Ok(None),
            message = messages.message() => message,
        }
    }

    async fn deliver(&self, input: Input) -> Result<(), Status> {
        let result = match input {
            Input::Peer { .. } => self.handle.session_input(input).await,
            _ => self.handle.member_input(input).await,
        };
        result.map_err(|error: WriteError| Status::unavailable(error.to_string()))
    }

    /// Reassembles a snapshot message from its chunks.
    async fn receive_snapshot(
        &self,
        sender: &mut RaftPeer,
        chunks: &mut Streaming<RaftSnapshotChunk>,
    ) -> Result<Message, Status> {
        let first = self.next(chunks).await?.unwrap_or_default();
        let envelope = first
            .envelope
            .ok_or_else(|| Malformed::new("envelope", "is missing"))?;
        let mut message = raft_message(&self.cluster, &envelope)?;
        sender.check(message.from)?;
        if first.total > MAX_SNAPSHOT_BYTES {
            let message = format!(
                "the snapshot has {} bytes; the limit is {MAX_SNAPSHOT_BYTES}",
                first.total
            );
            return Err(status(Details::new(ErrorCode::TooLarge, message)));
        }
        let total = usize::try_from(first.total).unwrap_or(usize::MAX);
        let mut data = first.data.to_vec();
        while data.len() < total {
            let chunk = self.next(chunks).await?;
            let chunk = chunk.ok_or_else(|| Malformed::new("data", "ended early"))?;
            data.extend_from_slice(&chunk.data);
        }
        let snapshot = message.snapshot.as_mut();
        snapshot
            .ok_or_else(|| Malformed::new("envelope.message", "has no snapshot"))?
            .data = data;
        Ok(message)
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn send(
        &self,
        request: Request<Streaming<RaftEnvelope>>,
    ) -> Result<Response<RaftSendResponse>, Status> {
        let mut sender = self.sender(&request, "/shoal.v1.Raft/Send")?;
        let mut messages = request.into_inner();
        while let Some(envelope) = self.next(&mut messages).await? {
            let message = raft_message(&self.cluster, &envelope)?;
            sender.check(message.from)?;
            self.deliver(Input::Raft(Box::new(message))).await?;
        }
        Ok(Response::new(RaftSendResponse {}))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<RaftSnapshotChunk>>,
    ) -> Result<Response<RaftSendResponse>, Status> {
        let mut sender = self.sender(&request, "/shoal.v1.Raft/SendSnapshot")?;
        let message = self
            .receive_snapshot(&mut sender, &mut request.into_inner())
            .await?;
        self.deliver(Input::Raft(Box::new(message))).await?;
        Ok(Response::new(RaftSendResponse {}))
    }

    async fn tell(
        &self,
        request: Request<Streaming<PeerEnvelope>>,
    ) -> Result<Response<RaftSendResponse>, Status> {
        let mut sender = self.sender(&request, "/shoal.v1.Raft/Tell")?;
        let mut messages = request.into_inner();
        while let Some(envelope) = self.next(&mut messages).await? {
            let from = envelope.from;
            sender.check(from)?;
            if let Some(message) = from_wire(envelope)? {
                let message = Box::new(message);
                self.deliver(Input::Peer { from, message }).await?;
            }
        }
        Ok(Response::new(RaftSendResponse {}))
    }
}
