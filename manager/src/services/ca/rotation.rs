//! Describes a rotation of the root CA, and carries users' certificates over to the new root.

use super::{CaService, authority_error_status, identity_error_status};
use crate::{authority::AuthorityError, driver::wall_now};
use shoal_api::{
    convert::{Details, status},
    identity::{Identity, key_digest},
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::{CredentialKind, Node, NodeState, RotationPhase},
    plan::trust::root_step,
    store::StoreView,
};
use tonic::Status;

impl CaService {
    pub(super) fn root_status(&self) -> Result<v1::RootStatus, Status> {
        let view = self.handle.view();
        let status = &view
            .cluster()
            .ok_or_else(|| authority_error_status(AuthorityError::NoCluster))?
            .status;
        let rotation = status.trust.rotation.as_ref();
        let behind = |is_down: bool| {
            let nodes = view.nodes().filter(|it| {
                it.root_step != status.trust.root_step && (it.status.state != NodeState::Ready) == is_down
            });
            nodes.map(|it| it.name().to_owned()).collect()
        };
        let next = rotation.filter(|it| it.phase == RotationPhase::Trusting);
        Ok(v1::RootStatus {
            root_certificate: next.map_or(&status.root_certificate, |it| &it.other_root).clone(),
            phase: rotation
                .map_or(v1::RotationPhase::Unspecified, |it| it.phase.into())
                .into(),
            pending_nodes: behind(false),
            down_nodes: behind(true),
        })
    }

    /// Signs a user's key again. The request proves that the caller has the key, so the old root plays no part.
    pub(super) fn reissue_client(
        &self,
        request: &v1::IssueAdminRequest,
    ) -> Result<v1::IssueAdminResponse, Status> {
        let view = self.handle.view();
        let now = wall_now();
        let key = key_digest(&request.csr).map_err(identity_error_status)?;
        if root_step(&view) == 0 {
            return Err(status(Details::new(
                ErrorCode::Conflict,
                "this cluster has never rotated its root CA",
            )));
        }
        let credential = view.user(&request.name).and_then(|it| it.credential(&key));
        let credential =
            credential
                .filter(|it| it.kind == CredentialKind::Certificate && it.expires_at > now)
                .ok_or_else(|| {
                    let details = Details::new(
                        ErrorCode::Unauthenticated,
                        "this certificate was revoked, has expired or belongs to no user",
                    );
                    status(details.with_hint(
                        "ask an administrator for a new one: `shoal cluster client-cert --name NAME`",
                    ))
                })?;
        let (cluster, root_certificate) = self.authority.cluster().map_err(authority_error_status)?;
        let identity = Identity::client(cluster.clone(), &request.name, Some(key));
        let certificate = self
            .authority
            .issue_until(&request.csr, &identity, now, credential.expires_at);
        Ok(v1::IssueAdminResponse {
            certificate: certificate.map_err(authority_error_status)?,
            root_certificate,
            cluster_id: cluster.to_string(),
        })
    }
}

/// Keeps a certificate that was forged with the old root from being exchanged for one of the new root.
pub(super) fn check_new_key(view: &StoreView, node: &Node) -> Result<(), Status> {
    if node.key_digest.is_some()
        && view
            .cluster()
            .is_some_and(|it| it.status.trust.rotation.is_some())
    {
        let message = format!(
            "node {} cannot change its key while the root CA is rotated",
            node.name()
        );
        return Err(status(Details::new(ErrorCode::Conflict, message)));
    }
    Ok(())
}
