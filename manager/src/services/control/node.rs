//! Changing and removing nodes, and join tokens.
//!
//! Taking a manager's vote may cost the cluster its majority: that is checked here, on the leader, which knows who answers.

use super::{
    ControlService, node_reference, refused,
    write::{spec, unexpected},
};
use crate::{driver::WriteError, membership::refuse_lost_majority, services::write_failed};
use shoal_api::{convert::Malformed, identity::JoinToken, v1};
use shoal_core::{
    model::{NodeId, NodeSpec, Role, Version},
    request::{Request, Response},
    resolve,
};
use shoal_machine::{MemberChange, ProposeError};
use tonic::Status;

impl ControlService {
    pub(super) async fn change_node(
        &self,
        message: v1::UpdateNodeRequest,
        asked: &NodeId,
    ) -> Result<v1::UpdateNodeResponse, Status> {
        let spec: NodeSpec = spec(message.spec)?;
        let reference = node_reference(&message.reference, asked);
        let demoted = match spec.role {
            Role::Worker => self.member(&reference)?,
            Role::Manager => None,
        };
        if let Some(raft_id) = demoted.filter(|_| !message.force) {
            self.keep_majority(raft_id).await?;
        }
        let request = Request::UpdateNode {
            reference,
            version: Version(message.version),
            spec,
        };
        self.propose(request, &message.request_id).await?;
        if let Some(raft_id) = demoted.filter(|_| message.force) {
            self.membership.force(raft_id);
        }
        Ok(v1::UpdateNodeResponse {
            position: self.position(),
        })
    }

    pub(super) async fn drop_node(
        &self,
        message: v1::RemoveNodeRequest,
        asked: &NodeId,
    ) -> Result<v1::RemoveNodeResponse, Status> {
        let reference = node_reference(&message.reference, asked);
        // A retry finds no node any more.
        let removed = self.member(&reference).unwrap_or_default();
        let force = message.force;
        if let Some(raft_id) = removed.filter(|_| force) {
            self.remove_member(raft_id).await?;
        }
        let request = Request::RemoveNode { reference, force };
        let id = match self.propose(request, &message.request_id).await? {
            Response::Node { id } => id.to_string(),
            Response::Done => String::new(),
            other => return Err(unexpected(&other)),
        };
        Ok(v1::RemoveNodeResponse {
            position: self.position(),
            id,
        })
    }

    /// Before its node is gone: a member that runs may be needed to agree, and is not listened to after that.
    async fn remove_member(&self, raft_id: u64) -> Result<(), Status> {
        let members = self
            .handle
            .members()
            .await
            .map_err(write_failed)?
            .unwrap_or_default();
        let leads = members
            .iter()
            .any(|member| member.raft_id == raft_id && member.leads);
        if !leads {
            let removed = self
                .handle
                .change_members(MemberChange::Remove(raft_id), true)
                .await;
            return removed.map_err(write_failed);
        }
        if members.iter().filter(|member| member.votes).count() == 1 {
            // The write is refused: it is the last manager.
            return Ok(());
        }
        self.handle
            .transfer_leadership(None)
            .await
            .map_err(write_failed)?;
        // The call goes to the next leader, which removes this one.
        Err(write_failed(WriteError::Propose(ProposeError::NotLeader {
            leader: None,
        })))
    }

    /// The Raft id of a node that shall be a manager, and is one.
    fn member(&self, reference: &str) -> Result<Option<u64>, Status> {
        let view = self.handle.view();
        let node = resolve::node(&view, reference).map_err(refused)?;
        let manager = node.manager.as_ref().filter(|_| node.spec.role == Role::Manager);
        Ok(manager.map(|manager| manager.raft_id))
    }

    async fn keep_majority(&self, raft_id: u64) -> Result<(), Status> {
        // Without them the write itself is refused: this manager does not lead.
        let members = self.handle.members().await.map_err(write_failed)?;
        refuse_lost_majority(&members.unwrap_or_default(), raft_id).map_err(refused)
    }

    pub(super) async fn rotate_token(
        &self,
        message: v1::RotateJoinTokenRequest,
    ) -> Result<v1::RotateJoinTokenResponse, Status> {
        let role = match message.role() {
            v1::Role::Worker => Role::Worker,
            v1::Role::Manager => Role::Manager,
            v1::Role::Unspecified => return Err(Malformed::new("role", "expected worker or manager").into()),
        };
        self.propose(Request::RotateJoinToken { role }, &message.request_id)
            .await?;
        let view = self.handle.view();
        let status = view.cluster().map(|cluster| &cluster.status);
        let token = status.and_then(|status| {
            let secret = match role {
                Role::Worker => &status.join_tokens.worker,
                Role::Manager => &status.join_tokens.manager,
            };
            JoinToken::new(&status.root_certificate, secret).ok()
        });
        let token = token.ok_or_else(|| Status::internal("the cluster has no root certificate"))?;
        Ok(v1::RotateJoinTokenResponse {
            token: token.to_string(),
        })
    }
}
