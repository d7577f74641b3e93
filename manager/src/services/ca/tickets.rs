//! Creates join tokens that expire, and finds the role that a token grants.

use super::{CaService, authority_error_status, identity_error_status, wrong_token};
use crate::driver::wall_now;
use crate::services::author::Author;
use shoal_api::{
    convert::Malformed,
    identity::{JoinToken, UserToken, key_digest, new_secret},
    v1,
};
use shoal_core::{
    model::{IdGen, JoinTicket, Role, WallTime},
    request::TrustChange,
};
use tonic::Status;

impl CaService {
    pub(super) async fn create_ticket(
        &self,
        author: &Author,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Status> {
        if request.lifetime_ns == 0 {
            return Err(
                Malformed::new("lifetime_ns", "expected a token that expires after more than 0 s").into(),
            );
        }
        let secret = new_secret(&mut IdGen::new(rand::random()));
        let ticket = JoinTicket {
            digest: UserToken::digest(&secret),
            role: request.role().try_into()?,
            expires_at: WallTime(wall_now().0.saturating_add_unsigned(request.lifetime_ns)),
            is_single_use: request.single_use,
            used_by: None,
        };
        self.change_trust(author, TrustChange::AddTicket(ticket), None)
            .await?;
        let (_, roots) = self.authority.cluster().map_err(authority_error_status)?;
        let token = JoinToken::new(&roots, &secret).map_err(identity_error_status)?;
        Ok(v1::CreateJoinTokenResponse {
            token: Some(v1::SecretText {
                text: token.to_string(),
            }),
        })
    }

    /// Returns the token's role, and its ticket if it is limited. The transaction that adds the node checks that ticket again.
    pub(super) fn check_token(
        &self,
        token: &JoinToken,
        csr: &str,
    ) -> Result<(Role, Option<[u8; 32]>), Status> {
        if let Some(role) = self.authority.token_role(token).map_err(authority_error_status)? {
            return Ok((role, None));
        }
        let view = self.handle.view();
        let digest = UserToken::digest(token.secret());
        view.cluster()
            .and_then(|it| it.status.trust.tickets.iter().find(|it| it.digest == digest))
            .filter(|it| {
                it.expires_at > wall_now() && (it.used_by.is_none() || it.used_by == key_digest(csr).ok())
            })
            .map(|it| (it.role, Some(digest)))
            .ok_or_else(wrong_token)
    }
}
