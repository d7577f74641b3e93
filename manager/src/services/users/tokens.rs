//! Generates tokens, login codes and sessions. Only the digests of their secrets are stored.

use super::{RpcResult, UsersService};
use crate::services::author::Author;
use crate::{access::Peer, driver::wall_now};
use shoal_api::{
    convert::{Details, Malformed, error_details, status},
    identity::{JoinToken, UserToken, new_secret},
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::{Credential, CredentialKind, IdGen, UserRights, WallTime},
    request::UserChange,
};
use tonic::{Response, Status};

/// The longest lifetime of a token: ten years.
const MAX_LIFETIME_SECONDS: u64 = 3650 * 86_400;

/// The lifetime of the code that `shoal dashboard` passes to the browser.
const CODE_SECONDS: u64 = 60;

/// The administrator that owns the sessions which are opened from the local socket.
const LOCAL_USER: &str = "local-admin";

impl UsersService {
    pub(super) fn credential(&self, peer: &Peer) -> Option<Credential> {
        let (name, digest) = peer.user()?;
        self.handle.view().user(name)?.credential(&digest?).cloned()
    }

    pub(super) async fn issue(
        &self,
        author: &Author,
        peer: &Peer,
        request: &v1::CreateTokenRequest,
        kind: CredentialKind,
        parent: Option<[u8; 32]>,
    ) -> RpcResult<v1::IssuedToken> {
        if !(1..=MAX_LIFETIME_SECONDS).contains(&request.lifetime_seconds) {
            return Err(Malformed::new("lifetime", "expected between a second and 3650 days").into());
        }
        let secret = random_secret();
        let now = WallTime(wall_now().0 / 1_000_000_000 * 1_000_000_000);
        let credential = Credential {
            key_digest: UserToken::digest(&secret),
            issued_at: now,
            expires_at: WallTime(
                now.0
                    .saturating_add_unsigned(request.lifetime_seconds * 1_000_000_000),
            ),
            issued_by: peer.user().unwrap_or_default().0.to_owned(),
            kind,
            parent,
        };
        self.propose(
            author,
            UserChange::AddCredential {
                name: request.user.clone(),
                credential,
            },
            "",
        )
        .await?;
        self.issued(&secret)
    }

    pub(super) async fn issue_own_code(&self, author: &Author, peer: &Peer) -> RpcResult<v1::IssuedToken> {
        let (user, parent) = match peer.user() {
            Some((name, Some(digest))) => (name, Some(digest)),
            Some((_, None)) => {
                let details = Details::new(
                    ErrorCode::Invalid,
                    "this certificate belongs to no user, so it cannot log in",
                );
                return Err(status(
                    details.with_hint("get a new one with `shoal cluster client-cert --name NAME`"),
                ));
            }
            None => (LOCAL_USER, None),
        };
        if parent.is_none() {
            let change = UserChange::Set {
                name: user.to_owned(),
                rights: UserRights::default(),
                version: None,
            };
            if let Err(error) = self.propose(author, change, "").await
                && error_details(&error).code() != ErrorCode::Conflict
            {
                return Err(error);
            }
        }
        let request = v1::CreateTokenRequest {
            user: user.to_owned(),
            lifetime_seconds: CODE_SECONDS,
        };
        self.issue(author, peer, &request, CredentialKind::LoginCode, parent)
            .await
    }

    pub(super) async fn exchange_code(&self, author: &Author, code: &str) -> RpcResult<v1::IssuedToken> {
        if code.is_empty() {
            return Err(Malformed::new("code", "is missing").into());
        }
        let secret = random_secret();
        let change = UserChange::Login {
            code: UserToken::digest(code),
            session: UserToken::digest(&secret),
        };
        self.propose(author, change, "")
            .await
            .map_err(|error| match error_details(&error) {
                it if it.code() == ErrorCode::NotFound => {
                    status(Details::new(ErrorCode::Unauthenticated, it.message).with_hint(it.hint))
                }
                _ => error,
            })?;
        self.issued(&secret)
    }

    fn issued(&self, secret: &str) -> RpcResult<v1::IssuedToken> {
        let view = self.handle.view();
        let digest = UserToken::digest(secret);
        let issued = view.users().find_map(|user| {
            let credential = user.credential(&digest)?;
            let token = match credential.kind {
                CredentialKind::LoginCode => secret.to_owned(),
                _ => UserToken(JoinToken::new(&view.cluster()?.status.root_certificate, secret).ok()?)
                    .to_string(),
            };
            Some(v1::IssuedToken {
                token,
                id: credential.id(),
                expires_at: credential.expires_at.0,
                user: user.name.clone(),
            })
        });
        issued
            .map(Response::new)
            .ok_or_else(|| Status::aborted("the new token was revoked at once"))
    }
}

fn random_secret() -> String {
    new_secret(&mut IdGen::new(rand::random()))
}
