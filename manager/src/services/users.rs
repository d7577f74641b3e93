//! The `Users` service: lists and removes users, and revokes and checks their certificates.
//!
//! The CA service issues the certificates, and the access guard enforces revocation.

use super::{control::write::parse_request_id, write_error_status};
use crate::{access::check_admin, driver::DriverHandle};
use shoal_api::{
    convert::Malformed,
    identity::Identity,
    v1::{self, users_server::Users},
};
use shoal_core::{
    model::User,
    request::{Request as Write, UserChange},
};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Debug)]
pub(crate) struct UsersService {
    handle: DriverHandle,
}

impl UsersService {
    pub(crate) fn new(handle: DriverHandle) -> Self {
        Self { handle }
    }

    async fn propose(&self, change: UserChange, id: &str) -> Result<(), Status> {
        let written = self
            .handle
            .propose(Write::ChangeUser(change), parse_request_id(id)?);
        written.await.map(drop).map_err(write_error_status)
    }
}

#[tonic::async_trait]
impl Users for UsersService {
    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> RpcResult<v1::ListUsersResponse> {
        let view = self.handle.view();
        Ok(Response::new(v1::ListUsersResponse {
            users: view.users().map(|user| User::clone(user).into()).collect(),
            legacy_admins: view.cluster().is_some_and(|cluster| cluster.spec.legacy_admins),
        }))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> RpcResult<v1::RemoveUserResponse> {
        let v1::RemoveUserRequest { name, request_id } = request.into_inner();
        self.propose(UserChange::Remove { name }, &request_id).await?;
        Ok(Response::new(v1::RemoveUserResponse {}))
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> RpcResult<v1::RevokeCertificateResponse> {
        let v1::RevokeCertificateRequest {
            reference,
            request_id,
        } = request.into_inner();
        self.propose(UserChange::RevokeCertificate { reference }, &request_id)
            .await?;
        Ok(Response::new(v1::RevokeCertificateResponse {}))
    }

    async fn check_certificate(
        &self,
        request: Request<v1::CheckCertificateRequest>,
    ) -> RpcResult<v1::CheckCertificateResponse> {
        let identity = Identity::from_der(&request.get_ref().certificate);
        let identity = identity.map_err(|error| Malformed::new("certificate", error))?;
        let refusal = check_admin(&self.handle.view(), &identity).err();
        Ok(Response::new(v1::CheckCertificateResponse {
            refusal: refusal.map(|details| details.message).unwrap_or_default(),
        }))
    }
}
