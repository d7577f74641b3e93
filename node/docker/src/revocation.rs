//! Revocation checks for TLS clients whose certificate was issued by a Shoal cluster. Such certificates pass
//! the handshake if `ca.pem` holds the cluster's root.
//!
//! Such a connection is served once a manager has confirmed the certificate, and closed when one reports it
//! as revoked. An open connection survives a restart of `shoald` and the loss of the managers.

use crate::shoald::Shoald;
use shoal_api::{
    convert::error_details,
    identity::{Identity, Principal},
    v1,
};
use std::time::Duration;
use tokio::{
    io::{DuplexStream, copy_bidirectional, duplex},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::server::TlsStream;

/// Time between two checks of an open connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of one check. It is long enough for a restart of `shoald` and a leader election.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// Bytes buffered in each direction between the client and the HTTP server.
const BUFFER_BYTES: usize = 64 << 10;

/// Returns the client's certificate if a Shoal cluster issued it. It is empty, and so fails each check, if it hides that.
pub(crate) fn cluster_certificate(stream: &TlsStream<TcpStream>) -> Option<Vec<u8>> {
    let chain = stream.get_ref().1.peer_certificates()?;
    if shoal_api::identity::poses_as_foreign(chain) {
        return Some(Vec::new());
    }
    let certificate = chain.first()?;
    Identity::from_der(certificate)
        .is_ok()
        .then(|| certificate.to_vec())
}

pub(crate) fn user_name(certificate: &[u8]) -> Option<String> {
    match Identity::from_der(certificate).ok()?.party {
        Principal::Admin { name, .. } => Some(name),
        Principal::Node { .. } => None,
    }
}

/// Returns the reason to reject a new connection, if any.
pub(crate) async fn rejection_reason(shoald: &Shoald, certificate: &[u8]) -> Option<String> {
    check(shoald, certificate).await.unwrap_or_else(|error| {
        Some(format!(
            "cannot check whether the certificate is revoked: {error}"
        ))
    })
}

/// Serves a connection until it ends or its certificate is revoked. `serve` gets a relayed stream instead of
/// the socket, so that revocation can also close an upgraded connection, which outlives the HTTP server's
/// future.
pub(crate) async fn serve_until_revoked(
    mut client: TlsStream<TcpStream>,
    (shoald, certificate): (&Shoald, &[u8]),
    serve: impl AsyncFnOnce(DuplexStream),
) {
    let (mut relay, served) = duplex(BUFFER_BYTES);
    let serving = async {
        tokio::join!(serve(served), async move {
            copy_bidirectional(&mut client, &mut relay).await
        })
    };
    let revoked = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Ok(Some(reason)) = check(shoald, certificate).await {
                return reason;
            }
        }
    };
    tokio::select! {
        _ = serving => {}
        reason = revoked => tracing::warn!(reason, "closed a client's connection"),
    }
}

/// Returns the manager's reason for rejecting the certificate, if any, or an error if no manager responds.
async fn check(shoald: &Shoald, certificate: &[u8]) -> Result<Option<String>, String> {
    let request = v1::CheckCertificateRequest {
        certificate: certificate.to_vec(),
    };
    let response = timeout(CHECK_TIMEOUT, shoald.bootstrap().check_certificate(request)).await;
    let response = response.map_err(|_elapsed| "no manager responded".to_owned())?;
    let refusal = response
        .map_err(|error| error_details(&error).message)?
        .into_inner()
        .refusal;
    Ok(Some(refusal).filter(|refusal| !refusal.is_empty()))
}
