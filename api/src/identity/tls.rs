//! TLS 1.3 configs for clients and servers, using rustls with ring. Older versions are not supported.
//!
//! Servers request a client certificate but also accept connections without one, because a joining node has
//! none; the access table limits what such callers may do. A foreign or expired certificate fails the
//! handshake. A renewed certificate applies from the next handshake.

use super::{ANY_MANAGER, IdentityError, LiveCredentials};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        ResolvesClientCert, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{ResolvesServerCert, danger::ClientCertVerifier},
    version::TLS13,
};
use sha2::{Digest, Sha256};
use shoal_core::model::ClusterId;
use std::sync::Arc;
use subtle::ConstantTimeEq;

/// HTTP/2, as required by gRPC.
pub(super) const ALPN: &[u8] = b"h2";

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(super) fn root_store(root: CertificateDer<'static>) -> Result<Arc<RootCertStore>, IdentityError> {
    let mut roots = RootCertStore::empty();
    roots.add(root).map_err(IdentityError::Tls)?;
    Ok(Arc::new(roots))
}

/// Returns the TLS config of a node's server.
pub fn server_config(credentials: &Arc<LiveCredentials>) -> Result<Arc<ServerConfig>, IdentityError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(IdentityError::Tls)?
        .with_client_cert_verifier(Arc::clone(credentials) as Arc<dyn ClientCertVerifier>)
        .with_cert_resolver(Arc::clone(credentials) as Arc<dyn ResolvesServerCert>);
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Disable session resumption: a resumed session would keep the identity of a certificate that has since
    // expired.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Returns the TLS config of a node or an administrator. It presents the certificate and accepts only
/// managers of the same cluster. Connect with `manager_server_name` of that cluster.
pub fn client_config(credentials: &Arc<LiveCredentials>) -> Result<Arc<ClientConfig>, IdentityError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(IdentityError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(credentials) as Arc<dyn ServerCertVerifier>)
        .with_client_cert_resolver(Arc::clone(credentials) as Arc<dyn ResolvesClientCert>);
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}

/// Returns the server name that managers of this cluster present.
pub fn manager_server_name(cluster: &ClusterId) -> ServerName<'static> {
    // An ID consists of lower-case letters and digits, so it is always a valid DNS label.
    ServerName::try_from(format!("manager.{cluster}.shoal"))
        .unwrap_or(ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into()))
}

/// Returns the TLS config of a joining node, which has no certificate yet and trusts only the root pinned by
/// its token.
pub fn joining_config(
    root_digest: [u8; 32],
) -> Result<(Arc<ClientConfig>, ServerName<'static>), IdentityError> {
    let verifier = PinnedRoot {
        digest: root_digest,
        provider: provider(),
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(IdentityError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    let name = ServerName::try_from(ANY_MANAGER).or(Err(IdentityError::NotPem { what: "a name" }))?;
    Ok((Arc::new(config), name))
}

/// A verifier that finds the pinned root in the presented chain and verifies the chain against that root
/// only.
#[derive(Debug)]
struct PinnedRoot {
    digest: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedRoot {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pinned = |der: &&CertificateDer<'_>| -> bool {
            let digest: [u8; 32] = Sha256::digest(der.as_ref()).into();
            digest.ct_eq(&self.digest).into()
        };
        let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let root = intermediates.iter().find(pinned).ok_or_else(unknown)?;
        let mut roots = RootCertStore::empty();
        roots.add(root.clone().into_owned())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
                .build()
                .map_err(|reason| rustls::Error::General(reason.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        None
    }
}
