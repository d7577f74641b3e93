//! `Raft`: what other members' machines send, handed to this one's.
//!
//! Each message names the Raft id of its sender, which must be that of the node that the certificate names, as far as this
//! member's store knows. Whoever is removed meanwhile is cut off within a second.

use super::{ADDRESS, Addresses, RAFT_ID, wire::from_wire};
use crate::{
    access::{Caller, Guard, caller_node},
    driver::{Handle, WriteError},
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

/// How long a sender is believed without asking the store again.
const CHECK_AGAIN: Duration = Duration::from_secs(1);

/// The state of a cluster of a million tasks. More would not fit the memory of a manager.
const MAX_SNAPSHOT_BYTES: u64 = 2 << 30;

#[derive(Debug)]
pub(crate) struct RaftService {
    pub(crate) cluster: ClusterId,
    pub(crate) handle: Handle,
    pub(crate) guard: Guard,
    pub(crate) addresses: Addresses,
    /// Ends streams once the driver has ended: until then they carry what handing over leadership needs.
    pub(crate) shutdown: CancellationToken,
}

/// Who sends on one stream.
struct Sender {
    guard: Guard,
    handle: Handle,
    caller: Caller,
    node: NodeId,
    path: &'static str,
    /// The Raft id that it was last seen to have.
    checked: Option<(u64, Instant)>,
}

impl Sender {
    fn check(&mut self, raft_id: u64) -> Result<(), Status> {
        let lately = |(id, at): (u64, Instant)| id == raft_id && at.elapsed() < CHECK_AGAIN;
        if self.checked.is_some_and(lately) {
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
            return Err(status(Details::of(ErrorCode::Forbidden, message)));
        }
        self.checked = Some((raft_id, Instant::now()));
        Ok(())
    }
}

/// The node that has this Raft id, if it is another one. A new member's is not known until it has caught up.
fn other_owner(view: &StoreView, node: &NodeId, raft_id: u64) -> Option<NodeId> {
    let has_it = |manager: &shoal_core::model::ManagerStatus| manager.raft_id == raft_id;
    let mut owners = view
        .nodes()
        .filter(|other| other.manager.as_ref().is_some_and(has_it));
    owners
        .find(|owner| owner.id != *node)
        .map(|owner| owner.id.clone())
}

impl RaftService {
    fn sender<T>(&self, request: &Request<T>, path: &'static str) -> Result<Sender, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let (Some(caller), Some(node)) = (caller, caller_node(request.extensions())) else {
            let message = "only a manager sends Raft messages";
            return Err(status(Details::of(ErrorCode::Forbidden, message)));
        };
        let mut sender = Sender {
            guard: self.guard.clone(),
            handle: self.handle.clone(),
            caller,
            node,
            path,
            checked: None,
        };
        let text = |key| request.metadata().get(key).and_then(|value| value.to_str().ok());
        if let (Some(raft_id), Some(address)) = (text(RAFT_ID).and_then(|id| id.parse().ok()), text(ADDRESS))
        {
            sender.check(raft_id)?;
            self.addresses.heard(raft_id, address.to_owned());
        }
        Ok(sender)
    }

    /// The next message; `None` at the end, and when this manager has stopped.
    async fn next<T>(&self, messages: &mut Streaming<T>) -> Result<Option<T>, Status> {
        tokio::select! {
            () = self.shutdown.cancelled() => Ok(None),
            message = messages.message() => message,
        }
    }

    async fn hand_over(&self, input: Input) -> Result<(), Status> {
        let handed = self.handle.member_input(input).await;
        handed.map_err(|error: WriteError| Status::unavailable(error.to_string()))
    }

    /// A message with its snapshot, put together again.
    async fn snapshot(
        &self,
        sender: &mut Sender,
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
                "a state of {} bytes; at most {MAX_SNAPSHOT_BYTES} are taken",
                first.total
            );
            return Err(status(Details::of(ErrorCode::TooLarge, message)));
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
            self.hand_over(Input::Raft(Box::new(message))).await?;
        }
        Ok(Response::new(RaftSendResponse {}))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<RaftSnapshotChunk>>,
    ) -> Result<Response<RaftSendResponse>, Status> {
        let mut sender = self.sender(&request, "/shoal.v1.Raft/SendSnapshot")?;
        let message = self.snapshot(&mut sender, &mut request.into_inner()).await?;
        self.hand_over(Input::Raft(Box::new(message))).await?;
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
                self.hand_over(Input::Peer { from, message }).await?;
            }
        }
        Ok(Response::new(RaftSendResponse {}))
    }
}
