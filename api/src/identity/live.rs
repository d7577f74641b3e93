//! A key, its certificate and the trusted roots, which a renewal replaces in every TLS config that uses them.

use super::{Credentials, IdentityError, certificate_from_pem, tls::provider};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        ResolvesClientCert, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{
        ClientHello, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Debug)]
pub struct LiveCredentials(watch::Sender<Loaded>);

#[derive(Clone, Debug)]
struct Loaded {
    key: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl LiveCredentials {
    pub fn new(credentials: &Credentials) -> Result<Arc<Self>, IdentityError> {
        Ok(Arc::new(Self(watch::Sender::new(load(credentials)?))))
    }

    /// Uses `credentials` from the next handshake on.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        self.0.send_replace(load(credentials)?);
        Ok(())
    }

    /// Subscribes to changes of the roots. Call this before a handshake, so that none is missed.
    pub fn watch_roots(&self) -> RootWatch {
        RootWatch(self.0.subscribe())
    }

    fn current(&self) -> Loaded {
        self.0.borrow().clone()
    }
}

/// Follows the trusted roots for one connection.
#[derive(Debug)]
pub struct RootWatch(watch::Receiver<Loaded>);

impl RootWatch {
    /// Waits until the roots have changed so that a handshake with this certificate would fail.
    pub async fn distrusted(mut self, certificate: CertificateDer<'static>) {
        let opened = UnixTime::now();
        while self.0.changed().await.is_ok() {
            if self
                .0
                .borrow()
                .clients
                .verify_client_cert(&certificate, &[], opened)
                .is_err()
            {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Returns whether one of these roots has signed a client's certificate, and it is valid now.
pub fn is_signed_by(certificate: &[u8], roots_pem: &str) -> bool {
    let verifier = roots(roots_pem).and_then(|it| client_verifier(it.1));
    verifier.is_ok_and(|it| {
        it.verify_client_cert(&certificate.into(), &[], UnixTime::now())
            .is_ok()
    })
}

fn roots(pem: &str) -> Result<(Vec<CertificateDer<'static>>, Arc<RootCertStore>), IdentityError> {
    certificate_from_pem(pem, "a root certificate")?;
    let all = Vec::from_iter(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
    let mut store = RootCertStore::empty();
    all.iter()
        .try_for_each(|it| store.add(it.clone()))
        .map_err(IdentityError::Tls)?;
    Ok((all, Arc::new(store)))
}

fn client_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, IdentityError> {
    WebPkiClientVerifier::builder_with_provider(roots, provider())
        .build()
        .map_err(IdentityError::Verifier)
}

fn load(credentials: &Credentials) -> Result<Loaded, IdentityError> {
    let leaf = certificate_from_pem(&credentials.certificate_pem, "a certificate")?;
    // The chain includes the roots, so that a joining node can find the one that it has pinned.
    let (mut chain, store) = roots(&credentials.root_pem)?;
    chain.insert(0, leaf);
    let key =
        PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes()).or(Err(IdentityError::NotPem {
            what: "a private key",
        }))?;
    Ok(Loaded {
        key: Arc::new(CertifiedKey::from_der(chain, key, &provider()).map_err(IdentityError::Tls)?),
        clients: client_verifier(Arc::clone(&store))?,
        servers: WebPkiServerVerifier::builder_with_provider(store, provider())
            .build()
            .map_err(IdentityError::Verifier)?,
    })
}

impl ResolvesServerCert for LiveCredentials {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().key)
    }
}

impl ResolvesClientCert for LiveCredentials {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().key)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for LiveCredentials {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.current().clients.verify_client_cert(leaf, chain, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current()
            .clients
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current()
            .clients
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().clients.supported_verify_schemes()
    }
}

impl ServerCertVerifier for LiveCredentials {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.current()
            .servers
            .verify_server_cert(leaf, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current()
            .servers
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current()
            .servers
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().servers.supported_verify_schemes()
    }
}
