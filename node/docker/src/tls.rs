//! Mutual TLS for remote clients, configured as in Docker's daemon.
//!
//! The directory holds `ca.pem`, which signs client certificates, and the server's `cert.pem` and `key.pem`.
//! They are read for each connection, so renewals take effect immediately.

use rustls::{
    RootCertStore, ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};
use std::{io, path::Path, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// Limits how long a stalled handshake can hold a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Performs the handshake, which requires a client certificate.
pub(crate) async fn accept(dir: &Path, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let acceptor = TlsAcceptor::from(Arc::new(config(dir)?));
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(accepted) => accepted,
        Err(_elapsed) => Err(io::ErrorKind::TimedOut.into()),
    }
}

fn config(dir: &Path) -> io::Result<ServerConfig> {
    let failed = |name: &str, error: &dyn std::fmt::Display| {
        io::Error::other(format!("{}: {error}", dir.join(name).display()))
    };
    let certificates = |name: &str| {
        let read = CertificateDer::pem_file_iter(dir.join(name)).and_then(Iterator::collect);
        let read: Vec<CertificateDer<'static>> = read.map_err(|error| failed(name, &error))?;
        if read.is_empty() {
            Err(failed(name, &"no certificate found"))
        } else {
            Ok(read)
        }
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates("ca.pem")? {
        roots.add(certificate).map_err(|error| failed("ca.pem", &error))?;
    }
    let provider = Arc::new(ring::default_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let clients = clients.build().map_err(|error| failed("ca.pem", &error))?;
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem"));
    let key = key.map_err(|error| failed("key.pem", &error))?;
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(clients)
        .with_single_cert(certificates("cert.pem")?, key)
        .map_err(|error| failed("cert.pem", &error))
}
