//! Checks with a manager whether a client certificate is revoked, on behalf of this node's Docker API.
//!
//! The call is authenticated with the node's own certificate, so it also works on workers.

use super::Roles;
use crate::identity::Identity as NodeIdentity;
use shoal_api::convert::{Details, Malformed, status};
use shoal_api::identity::Identity;
use shoal_api::v1::{self, ErrorCode, users_client::UsersClient};
use shoal_core::error_chain;
use tonic::Status;

impl Roles {
    pub(crate) async fn check_certificate(
        &self,
        request: v1::CheckCertificateRequest,
    ) -> Result<v1::CheckCertificateResponse, Status> {
        let unavailable = |message: String| status(Details::new(ErrorCode::Unavailable, message));
        let identity = Identity::from_der(&request.certificate);
        let identity = identity.map_err(|error| Malformed::new("certificate", error))?;
        let managers = match self.running.lock().await.as_ref() {
            Some(running) => {
                let is_issuer = running.member.borrow().membership.cluster == identity.cluster;
                is_issuer.then(|| running.managers.clone())
            }
            None if matches!(NodeIdentity::load(&self.config.state("node"), None), Ok(None)) => None,
            None => return Err(unavailable("this node is starting or locked".to_owned())),
        };
        let Some(managers) = managers else {
            return Ok(v1::CheckCertificateResponse::default());
        };
        let connection = managers.connect().await;
        let connection = connection.map_err(|error| unavailable(error_chain(&error)))?;
        match UsersClient::new(connection.channel)
            .check_certificate(request)
            .await
        {
            Ok(response) => Ok(response.into_inner()),
            Err(error) => {
                managers.avoid(&connection.address);
                Err(error)
            }
        }
    }
}
