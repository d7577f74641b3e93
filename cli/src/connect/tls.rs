//! Connects to managers over TCP with TLS 1.3, and a client certificate or a token.
//!
//! Errors about a certificate or key name its file.

use super::{TlsFiles, remote::Remote};
use crate::failure::{hinted, usage};
use anyhow::{Context, Result};
use shoal_api::{
    call::Managers,
    identity::{Credentials, LiveCredentials, UserToken},
};
use tonic::codegen::http::HeaderValue;

/// Connects to any of `addresses` (`host:port`). `context` is the context that they came from, if any.
pub(super) async fn connect(
    addresses: &[String],
    files: &TlsFiles,
    context: Option<&String>,
) -> Result<Remote> {
    let (Some(ca), Some(cert), Some(key)) = (&files.ca, &files.cert, &files.key) else {
        return Err(usage(format!(
            "tcp://{} needs --tlscacert, --tlscert and --tlskey, or a context that has them:\ncreate \
             one with `shoal cluster client-cert` on a manager, then run `shoal context import`; or set SHOAL_TOKEN",
            addresses.concat()
        )));
    };
    let credentials = Credentials {
        root_pem: ca.read()?,
        certificate_pem: cert.read()?,
        key_pem: key.read()?.into(),
    };
    // The cluster ID comes from the client's certificate. TLS then verifies that the peer is a manager of
    // that cluster, but not which manager.
    let identity = credentials
        .identity()
        .with_context(|| format!("{cert} is not a certificate of a Shoal cluster"))?;
    let live = LiveCredentials::new(&credentials)
        .with_context(|| format!("root {ca}, certificate {cert} and key {key} do not match"))?;
    let managers = Managers::new(addresses.to_vec(), &live, &identity.cluster)?;
    let connection = managers.connect().await.map_err(|error| {
        hinted(
            format!("{:#}", anyhow::Error::new(error)),
            "Check that the address is a manager's (port 2377), and that the certificates belong to \
             its cluster and have not expired. After a rotation of the root CA, run `shoal context renew`.",
        )
    })?;
    Ok(Remote::new(managers, connection, context.cloned(), None))
}

/// Connects to any of `addresses`. The token is sent only to a manager of the cluster whose root it pins.
pub(super) async fn connect_with_token(addresses: &[String], token: &str) -> Result<Remote> {
    let token = UserToken::parse(token.trim_start_matches('\u{feff}')).ok_or_else(|| {
        usage("SHOAL_TOKEN: expected the whole output of `shoal token create`, which starts with SHOAL-USER-")
    })?;
    let managers = Managers::joining(addresses.to_vec(), &token.0)?;
    let connection = managers.connect().await.map_err(|error| {
        hinted(
            format!("{:#}", anyhow::Error::new(error)),
            "Check that the address is a manager's (port 2377), and that SHOAL_TOKEN belongs to its cluster and to its current root CA.",
        )
    })?;
    let mut authorization = HeaderValue::try_from(format!("Bearer {token}"))?;
    authorization.set_sensitive(true);
    Ok(Remote::new(managers, connection, None, Some(authorization)))
}
