//! Configures HTTP clients for servers outside the cluster. They use the daemon's proxy variables.

use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use rustls_platform_verifier::Verifier;
use std::sync::Arc;
use tower::BoxError;

/// Returns a builder that trusts the system's roots and those in `roots`. Blocks while it reads the former.
pub(crate) fn builder(roots: &str) -> Result<reqwest::ClientBuilder, BoxError> {
    let roots: Vec<_> = CertificateDer::pem_slice_iter(roots.as_bytes()).collect::<Result<_, _>>()?;
    let provider = Arc::new(default_provider());
    let only_system = roots.is_empty();
    let verifier = Verifier::new_with_extra_roots(roots, Arc::clone(&provider));
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = match verifier {
        Ok(verifier) => tls
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier)),
        // A minimal host has no roots, and plain HTTP needs none.
        Err(error) if only_system => {
            tracing::warn!(%error, "no HTTPS server is trusted: install the package ca-certificates");
            tls.with_root_certificates(RootCertStore::empty())
        }
        Err(error) => return Err(error.into()),
    };
    let tls = tls.with_no_client_auth();
    Ok(reqwest::Client::builder().tls_backend_preconfigured(tls))
}
