//! Issues client certificates and records them as credentials of their user.
//!
//! A certificate is never returned without being recorded, except while the managers are being upgraded.

use super::{CaService, identity_error_status};
use crate::access::{Caller, Peer};
use crate::services::author::Author;
use shoal_api::{
    identity::{Identity, Principal, Validity, client_name, key_digest},
    v1,
};
use shoal_core::{
    model::{ClusterId, Credential, CredentialKind},
    request::{Request as Write, UserChange},
};
use tonic::Status;

/// The user name for a certificate requested without a usable name.
const DEFAULT_USER: &str = "admin";

impl CaService {
    pub(super) async fn issue_client(
        &self,
        author: &Author,
        cluster: &ClusterId,
        request: &v1::IssueAdminRequest,
        issued_by: String,
    ) -> Result<String, Status> {
        let name = Some(client_name(&request.name)).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| DEFAULT_USER.to_owned());
        let key_digest = key_digest(&request.csr).map_err(identity_error_status)?;
        let identity = Identity::client(cluster.clone(), &name, Some(key_digest));
        let certificate = self.issue(&request.csr, &identity).await?;
        let validity = Validity::from_pem(&certificate).map_err(identity_error_status)?;
        let change = UserChange::AddCredential {
            name: name.clone(),
            credential: Credential {
                key_digest,
                issued_at: validity.issued(),
                expires_at: validity.not_after,
                issued_by: issued_by.clone(),
                kind: CredentialKind::Certificate,
                parent: None,
            },
        };
        author
            .propose(&self.handle, Write::ChangeUser(change), None)
            .await?;
        tracing::info!(user = name, issued_by, "client certificate issued");
        Ok(certificate)
    }
}

/// Returns the name in the caller's client certificate; empty for the local socket.
pub(super) fn requester(extensions: &tonic::Extensions) -> String {
    if let Some(Peer::Certified { identity, .. }) = extensions.get::<Caller>().map(|caller| &caller.peer)
        && let Principal::Admin { name, .. } = &identity.party
    {
        return name.clone();
    }
    String::new()
}
