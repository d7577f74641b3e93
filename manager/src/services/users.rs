//! The `Users` service: manages users and their tokens, and revokes and checks their certificates.
//!
//! The CA service issues the certificates, and the access guard enforces revocation.

mod tokens;

use super::control::write::parse_request_id;
use crate::services::author::Author;
use crate::{
    access::{CallScope, Caller, Peer, user_rights},
    audit::AuditLog,
    driver::{DriverHandle, wall_now},
};
use shoal_api::{
    convert::Malformed,
    identity::Identity,
    v1::{self, users_server::Users},
};
use shoal_core::{
    model::{CredentialKind, User, UserRole, Version},
    request::{Request as Write, UserChange},
};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Debug)]
pub(crate) struct UsersService {
    handle: DriverHandle,
    audit: AuditLog,
}

impl UsersService {
    pub(crate) fn new(handle: DriverHandle, audit: AuditLog) -> Self {
        Self { handle, audit }
    }

    async fn propose(&self, author: &Author, change: UserChange, id: &str) -> Result<(), Status> {
        let written = author.propose(&self.handle, Write::ChangeUser(change), parse_request_id(id)?);
        written.await.map(drop)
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

    async fn set_user(&self, request: Request<v1::SetUserRequest>) -> RpcResult<v1::SetUserResponse> {
        let author = &Author::of(&request)?;
        let v1::SetUserRequest {
            name,
            rights,
            version,
            request_id,
        } = request.into_inner();
        let rights = rights
            .ok_or_else(|| Malformed::new("rights", "is missing"))?
            .try_into()?;
        self.propose(
            author,
            UserChange::Set {
                name,
                rights,
                version: version.map(Version),
            },
            &request_id,
        )
        .await?;
        Ok(Response::new(v1::SetUserResponse {}))
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> RpcResult<v1::WhoAmIResponse> {
        Ok(Response::new(v1::WhoAmIResponse {
            backup_stores: self
                .handle
                .view()
                .backup_stores()
                .filter(|it| !it.read_only)
                .map(|it| it.name.clone())
                .collect(),
            name: peer(&request).user().unwrap_or_default().0.to_owned(),
            rights: Some(
                CallScope::of(&request)
                    .rights()
                    .cloned()
                    .unwrap_or_default()
                    .into(),
            ),
            expires_at: self.credential(peer(&request)).map_or(0, |it| it.expires_at.0),
        }))
    }

    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> RpcResult<v1::IssuedToken> {
        let author = &Author::of(&request)?;
        self.issue(
            author,
            peer(&request),
            request.get_ref(),
            CredentialKind::Token,
            None,
        )
        .await
    }

    async fn invite(&self, request: Request<v1::CreateTokenRequest>) -> RpcResult<v1::IssuedToken> {
        let author = &Author::of(&request)?;
        self.issue(
            author,
            peer(&request),
            request.get_ref(),
            CredentialKind::LoginCode,
            None,
        )
        .await
    }

    async fn create_login_code(
        &self,
        request: Request<v1::CreateLoginCodeRequest>,
    ) -> RpcResult<v1::IssuedToken> {
        let author = &Author::of(&request)?;
        self.issue_own_code(author, peer(&request)).await
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> RpcResult<v1::IssuedToken> {
        let author = &Author::of(&request)?;
        self.exchange_code(author, &request.get_ref().code).await
    }

    async fn logout(&self, request: Request<v1::LogoutRequest>) -> RpcResult<v1::LogoutResponse> {
        let author = &Author::of(&request)?;
        if let Some(session) = self
            .credential(peer(&request))
            .filter(|it| it.kind == CredentialKind::Session)
        {
            self.propose(
                author,
                UserChange::RevokeCertificate {
                    reference: session.id(),
                },
                "",
            )
            .await?;
        }
        Ok(Response::new(v1::LogoutResponse {}))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> RpcResult<v1::RemoveUserResponse> {
        let author = &Author::of(&request)?;
        let v1::RemoveUserRequest { name, request_id } = request.into_inner();
        self.propose(author, UserChange::Remove { name }, &request_id)
            .await?;
        Ok(Response::new(v1::RemoveUserResponse {}))
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> RpcResult<v1::RevokeCertificateResponse> {
        let author = &Author::of(&request)?;
        let v1::RevokeCertificateRequest {
            reference,
            request_id,
        } = request.into_inner();
        self.propose(author, UserChange::RevokeCertificate { reference }, &request_id)
            .await?;
        Ok(Response::new(v1::RevokeCertificateResponse {}))
    }

    async fn check_certificate(
        &self,
        request: Request<v1::CheckCertificateRequest>,
    ) -> RpcResult<v1::CheckCertificateResponse> {
        let identity = Identity::from_der(&request.get_ref().certificate);
        let identity = identity.map_err(|error| Malformed::new("certificate", error))?;
        let view = self.handle.view();
        let has_old_root = view.cluster().is_some_and(|it| {
            it.status.trust.root_step > 0
                && !shoal_api::identity::is_signed_by(&request.get_ref().certificate, &it.status.roots())
        });
        let refusal = match user_rights(&view, &identity) {
            _ if has_old_root => "this certificate has expired, or its root CA was replaced".to_owned(),
            Ok(rights) if rights.role == UserRole::Admin => {
                return Ok(Response::new(v1::CheckCertificateResponse::default()));
            }
            Ok(_) => "only administrators may use the Docker API".to_owned(),
            Err(details) => details.message,
        };
        self.audit.refuse_docker_client(
            &Peer::Certified {
                identity,
                issued: wall_now(),
            },
            &refusal,
        );
        Ok(Response::new(v1::CheckCertificateResponse { refusal }))
    }
}

fn peer<T>(request: &Request<T>) -> &Peer {
    request
        .extensions()
        .get::<Caller>()
        .map_or(&Peer::Anonymous, |caller| &caller.peer)
}
