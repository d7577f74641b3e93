//! Authenticates calls that carry a user's token instead of a certificate.
//!
//! The first token on a connection becomes that connection's identity, so revoking it closes the connection.

use super::{AccessGuard, Peer, user_rights};
use http::HeaderValue;
use shoal_api::{
    convert::Details,
    identity::{Identity, UserToken},
    v1::ErrorCode,
};
use shoal_core::model::CredentialKind;
use std::net::IpAddr;
use tokio::sync::watch;

/// The TLS connection on which a call arrived.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    pub(crate) peer: Peer,
    pub(crate) address: IpAddr,
    /// The user whose token was presented on an anonymous connection.
    pub(crate) bearer: watch::Sender<Option<Peer>>,
}

impl AccessGuard {
    /// Returns the user that a token belongs to.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<Peer, Box<Details>> {
        let token = UserToken::parse(token)
            .ok_or_else(|| rejected("expected a token that starts with SHOAL-USER-"))?;
        let digest = UserToken::digest(token.0.secret());
        if let Ok(peer) = self.token_holder(digest) {
            return Ok(peer);
        }
        self.catch_up().await?;
        self.token_holder(digest)
    }

    pub(super) async fn authenticate_connection(
        &self,
        connection: &ConnectionInfo,
        header: &HeaderValue,
    ) -> Result<Peer, Box<Details>> {
        let token = header.to_str().ok().and_then(|text| text.split_once(' '));
        let token = token
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .unwrap_or_default()
            .1;
        let peer = self.authenticate(token).await?;
        let mut is_same = false;
        connection
            .bearer
            .send_modify(|bearer| is_same = *bearer.get_or_insert_with(|| peer.clone()) == peer);
        is_same
            .then_some(peer)
            .ok_or_else(|| rejected("a connection can use only one token"))
    }

    fn token_holder(&self, digest: [u8; 32]) -> Result<Peer, Box<Details>> {
        let view = self.handle.view();
        let found = view
            .users()
            .find_map(|user| Some((user, user.credential(&digest)?)));
        let (user, token) = found
            .filter(|(_, it)| matches!(it.kind, CredentialKind::Token | CredentialKind::Session))
            .ok_or_else(|| rejected("this token was revoked or has expired"))?;
        let identity = Identity::client(self.cluster.clone(), &user.name, Some(digest));
        user_rights(&view, &identity)?;
        Ok(Peer::Certified {
            identity,
            issued: token.issued_at,
        })
    }
}

fn rejected(message: &str) -> Box<Details> {
    Box::new(
        Details::new(ErrorCode::Unauthenticated, message)
            .with_hint("an administrator can create one with `shoal token create`"),
    )
}
