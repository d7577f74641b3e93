//! Updates and removes nodes, and rotates join tokens.
//!
//! Demoting a manager may cost the cluster its quorum. That is checked here on the leader, which knows which
//! members are responsive.

use super::{
    ControlService, node_reference, refusal_status,
    write::{parse_spec, unexpected_response},
};
use crate::services::author::Author;
use crate::{
    driver::WriteError, leader::membership::check_quorum_after_removal, services::write_error_status,
};
use shoal_api::{convert::Malformed, identity::JoinToken, v1};
use shoal_core::{
    model::{NodeId, NodeSpec, Role, Version},
    request::{Request, Response},
    store::resolve,
};
use shoal_machine::{MemberChange, ProposeError};
use tonic::Status;

impl ControlService {
    pub(super) async fn change_node(
        &self,
        author: &Author,
        message: v1::UpdateNodeRequest,
        receiving: &NodeId,
    ) -> Result<v1::UpdateNodeResponse, Status> {
        let spec: NodeSpec = parse_spec(message.spec)?;
        let reference = node_reference(&message.reference, receiving);
        let demoted = match spec.role {
            Role::Worker => self.manager_raft_id(&reference)?,
            Role::Manager => None,
        };
        if let Some(raft_id) = demoted
            && !message.force
        {
            self.check_quorum(raft_id).await?;
        }
        let request = Request::UpdateNode {
            reference,
            version: Version(message.version),
            spec,
        };
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        if let Some(raft_id) = demoted
            && message.force
        {
            self.membership.force(raft_id);
        }
        Ok(v1::UpdateNodeResponse {
            position: self.position(),
            warnings: written.warnings(),
        })
    }

    pub(super) async fn delete_node(
        &self,
        author: &Author,
        message: v1::RemoveNodeRequest,
        receiving: &NodeId,
    ) -> Result<v1::RemoveNodeResponse, Status> {
        let reference = node_reference(&message.reference, receiving);
        // Ignore a failed lookup: if this is a retry, the node may already be removed.
        let removed = self.manager_raft_id(&reference).unwrap_or_default();
        let force = message.force;
        if let Some(raft_id) = removed
            && force
        {
            self.remove_member(raft_id).await?;
        }
        let request = Request::RemoveNode { reference, force };
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        let warnings = written.warnings();
        let id = match written.response {
            Response::Node { id } => id.to_string(),
            Response::Done => String::new(),
            other => return Err(unexpected_response(&other)),
        };
        Ok(v1::RemoveNodeResponse {
            position: self.position(),
            id,
            warnings,
        })
    }

    /// Removes a manager from Raft. This must precede deleting its node: the removal may need its vote, and
    /// messages from a deleted node are rejected.
    async fn remove_member(&self, raft_id: u64) -> Result<(), Status> {
        let members = self
            .handle
            .members()
            .await
            .map_err(write_error_status)?
            .unwrap_or_default();
        let is_leader = members
            .iter()
            .any(|member| member.raft_id == raft_id && member.is_leader);
        if !is_leader {
            let removed = self
                .handle
                .change_members(MemberChange::Remove(raft_id), true)
                .await;
            return removed.map_err(write_error_status);
        }
        if members.iter().filter(|member| member.is_voter).count() == 1 {
            // This is the last manager. Do nothing here; the request to remove its node is rejected next.
            return Ok(());
        }
        self.handle
            .transfer_leadership(None)
            .await
            .map_err(write_error_status)?;
        // `NotLeader` makes the router retry the call on the new leader, which then removes this member.
        Err(write_error_status(WriteError::Propose(ProposeError::NotLeader {
            leader: None,
        })))
    }

    /// Returns the Raft id of a node that has the manager role and has announced its manager.
    fn manager_raft_id(&self, reference: &str) -> Result<Option<u64>, Status> {
        let view = self.handle.view();
        let node = resolve::node(&view, reference).map_err(refusal_status)?;
        if node.spec.role != Role::Manager {
            return Ok(None);
        }
        Ok(node.manager.as_ref().map(|manager| manager.raft_id))
    }

    async fn check_quorum(&self, raft_id: u64) -> Result<(), Status> {
        // `members` is `None` if this manager is not the leader. The check then passes, and the write itself
        // is rejected.
        let members = self.handle.members().await.map_err(write_error_status)?;
        check_quorum_after_removal(&members.unwrap_or_default(), raft_id).map_err(refusal_status)
    }

    pub(super) async fn rotate_token(
        &self,
        author: &Author,
        message: v1::RotateJoinTokenRequest,
    ) -> Result<v1::RotateJoinTokenResponse, Status> {
        let role = match message.role() {
            v1::Role::Worker => Role::Worker,
            v1::Role::Manager => Role::Manager,
            v1::Role::Unspecified => return Err(Malformed::new("role", "expected worker or manager").into()),
        };
        self.propose(author, Request::RotateJoinToken { role }, &message.request_id)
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
