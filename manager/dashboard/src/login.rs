//! Turns a socket's first frame into a user's grant.

use crate::{
    Dashboard, Grant,
    frames::Credential,
    quota::{Quota, QuotaPermit},
};
use futures::FutureExt as _;
use http::Extensions;
use shoal_api::{
    convert::status,
    v1::{self, users_client::UsersClient},
};
use std::net::IpAddr;
use tonic::{Request, Status, metadata::MetadataMap};

pub(crate) struct Login {
    pub(crate) grant: Grant,
    /// The token for which a login code was exchanged.
    pub(crate) new_token: Option<String>,
    _permit: QuotaPermit,
}

pub(crate) async fn log_in(
    dashboard: &Dashboard,
    frame: &str,
    address: Option<IpAddr>,
) -> Result<Login, Status> {
    let mut users = UsersClient::new(dashboard.routes.clone());
    let mut anonymous = Extensions::new();
    if let Some(address) = address {
        anonymous.insert(address);
    }
    let (token, is_new) = match serde_json::from_str(frame) {
        Ok(Credential::Token(token)) => (token, false),
        Ok(Credential::Code(code)) => (
            users
                .login(request(&anonymous, v1::LoginRequest { code }))
                .await?
                .into_inner()
                .token,
            true,
        ),
        Err(_) => {
            return Err(Status::invalid_argument(
                "expected a token or a login code in the first frame",
            ));
        }
    };
    let mut grant = dashboard
        .authenticator
        .authenticate(&token)
        .await
        .map_err(|details| status(*details))?;
    grant.identity.extend(anonymous);
    // Start watching for a revocation before `WhoAmI`, which fails after any earlier one.
    if (&mut grant.ended).now_or_never().is_some() {
        return Err(Status::unavailable("the user's rights have just changed"));
    }
    let user = users
        .who_am_i(request(&grant.identity, v1::WhoAmIRequest {}))
        .await?
        .into_inner()
        .name;
    let permit = dashboard
        .quotas
        .acquire([Quota::Sessions, Quota::SessionsOf(user)]);
    Ok(Login {
        grant,
        new_token: is_new.then_some(token),
        _permit: permit
            .ok_or_else(|| Status::resource_exhausted("too many dashboards are open; close some tabs"))?,
    })
}

/// Creates a request with no metadata, so that only `identity` can name its caller.
pub(crate) fn request<T>(identity: &Extensions, message: T) -> Request<T> {
    Request::from_parts(MetadataMap::new(), identity.clone(), message)
}
