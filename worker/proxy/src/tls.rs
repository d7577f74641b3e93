//! Selects a certificate by the name in the TLS handshake.

use crate::control::Proxy;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::{
    ServerConfig,
    crypto::ring::{Ticketer, default_provider},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    error::Error,
    fmt,
    sync::{Arc, OnceLock},
};
use tokio_rustls::TlsAcceptor;

tokio::task_local! {
    /// The address to which the client in the handshake has connected.
    pub(crate) static LOCAL_ADDRESS: std::net::IpAddr;
}

/// A host's certificate. If it has none, a self-signed one is made for its first client.
#[derive(Default)]
pub(crate) struct Certificate(OnceLock<Option<Arc<CertifiedKey>>>);

struct Resolver {
    proxy: Arc<Proxy>,
    /// Lets a client that skips verification receive the error for an unknown host.
    fallback: Certificate,
}

pub(crate) fn acceptor(proxy: Arc<Proxy>) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver {
            proxy,
            fallback: Certificate::default(),
        }));
    config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
    config.ticketer = Ticketer::new()?;
    Ok(Arc::new(config).into())
}

impl Certificate {
    /// Reads a chain and its private key.
    pub(crate) fn parse(pem: &str) -> Result<Self, Box<dyn Error>> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?;
        let key = CertifiedKey::from_der(
            chain,
            PrivateKeyDer::from_pem_slice(pem.as_bytes())?,
            &default_provider(),
        )?;
        Ok(Self(Some(Arc::new(key)).into()))
    }

    fn key(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        self.0
            .get_or_init(|| self_signed(host).ok().map(Arc::new))
            .clone()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.proxy.table();
        let site = match hello.server_name() {
            Some(name) => table.site(name.trim_end_matches('.')),
            None => table.unnamed_site(LOCAL_ADDRESS.try_with(|it| *it).ok()),
        };
        match site {
            Some(site) => site.certificate.key(&site.first().host),
            None => self.fallback.key("unknown-host.invalid"),
        }
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

fn self_signed(host: &str) -> Result<CertifiedKey, Box<dyn Error>> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params
        .distinguished_name
        .push(DnType::CommonName, "Shoal self-signed certificate");
    let chain = vec![params.self_signed(&key)?.into()];
    Ok(CertifiedKey::from_der(chain, key.into(), &default_provider())?)
}
