//! The client for external CAs that implement CFSSL's signing API (`doc/api/endpoint_sign.txt` in CFSSL's
//! source).
//!
//! Plain HTTP is allowed because requests contain no secrets and every response is verified. Over HTTPS a
//! manager presents its own certificate if the CA requests one, as Swarm managers do.

use crate::driver::wall_now;
use reqwest::{Client, Url, header::CONTENT_TYPE, redirect};
use rustls::{
    ClientConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, pem::PemObject},
};
use rustls_platform_verifier::Verifier;
use serde_json::{Value, json};
use shoal_api::identity::{BadCertificate, ExternalRequest, LiveCredentials};
use shoal_core::model::ExternalCa;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// The timeout for all CAs together. A node waits 15 seconds for a renewal.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for one CA. Signing takes milliseconds, or a second with a hardware key.
const PER_CA_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum response size. A response is one certificate of about a kilobyte.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// Maximum length of one CA's error text. The errors of all CAs must fit in a gRPC header.
const MAX_REASON_CHARS: usize = 400;

/// The default path for a URL without one.
const SIGN_PATH: &str = "/api/v1/cfssl/sign";

/// The reason why no external CA returned a usable certificate.
#[derive(Debug, thiserror::Error)]
pub enum ExternalCaError {
    #[error("cannot set up a client for the external CA: {0}")]
    Client(String),
    /// One failure for each CA, with its URL.
    #[error("no external CA signed the certificate: {}", .0.join("; "))]
    NotSigned(Vec<String>),
}

/// The reason why a single CA failed.
#[derive(Debug, thiserror::Error)]
enum CaFailure {
    #[error("is not a valid URL: {0}")]
    Url(String),
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    #[error("did not answer within {:.1} s", .0.as_secs_f32())]
    Timeout(Duration),
    #[error("sent more than 64 KiB")]
    TooLarge,
    #[error("refused: {0}")]
    Refused(String),
    #[error("answered with HTTP status {0} and no certificate; CFSSL signs at the path {SIGN_PATH}")]
    NoCertificate(u16),
    #[error("returned a certificate that cannot be used: {0}")]
    Certificate(#[from] BadCertificate),
}

/// Tries the CAs in order and returns the first certificate that passes all checks. `credentials` is `None`
/// during bootstrap.
pub(crate) async fn sign(
    cas: &[ExternalCa],
    root_pem: &str,
    credentials: Option<Arc<LiveCredentials>>,
    request: &ExternalRequest,
) -> Result<String, ExternalCaError> {
    let root = root_pem.to_owned();
    // Building the client blocks, because it reads the system's root certificates from disk.
    let client = tokio::task::spawn_blocking(move || build_client(&root, credentials)).await;
    let client = client.unwrap_or_else(|panic| Err(panic.into()));
    let client = client.map_err(|error| ExternalCaError::Client(root_cause(error.as_ref())))?;
    let deadline = Instant::now() + TOTAL_TIMEOUT;
    let mut failures = Vec::new();
    for (index, ca) in cas.iter().enumerate() {
        // Split the remaining time so that a hanging CA leaves some for the others.
        let untried = u32::try_from(cas.len() - index).unwrap_or(u32::MAX);
        let limit = PER_CA_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / untried);
        let signed = timeout(limit, request_certificate(&client, &ca.url, root_pem, request)).await;
        let failure = match signed.unwrap_or(Err(CaFailure::Timeout(limit))) {
            Ok(certificate) => return Ok(certificate),
            Err(failure) => failure.to_string(),
        };
        let printable = failure.chars().filter(|c| !c.is_control());
        let reason: String = printable.take(MAX_REASON_CHARS).collect();
        tracing::warn!(url = %ca.url, %reason, "external CA did not sign");
        failures.push(format!("{:.200} {reason}", ca.url));
    }
    Err(ExternalCaError::NotSigned(failures))
}

/// Builds an HTTP client that trusts the cluster's root and the system's roots.
fn build_client(
    root_pem: &str,
    credentials: Option<Arc<LiveCredentials>>,
) -> Result<Client, Box<dyn Error + Send + Sync>> {
    // Prefer the process's default provider. In the daemon, the registry client installs one that accepts
    // additional signature algorithms.
    let provider = CryptoProvider::get_default().cloned();
    let provider = provider.unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()));
    let root = CertificateDer::from_pem_slice(root_pem.as_bytes())?;
    let verifier = Verifier::new_with_extra_roots([root], Arc::clone(&provider))?;
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let tls = match credentials {
        Some(credentials) => tls.with_client_cert_resolver(credentials),
        None => tls.with_no_client_auth(),
    };
    // Connect directly: the daemon's proxy settings are for registries. Swarm does not use them for CAs
    // either.
    let builder = Client::builder().no_proxy().redirect(redirect::Policy::none());
    let builder = builder.user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")));
    Ok(builder.tls_backend_preconfigured(tls).build()?)
}

async fn request_certificate(
    client: &Client,
    url: &str,
    root_pem: &str,
    request: &ExternalRequest,
) -> Result<String, CaFailure> {
    let mut url = Url::parse(url).map_err(|error| CaFailure::Url(error.to_string()))?;
    if url.path() == "/" {
        url.set_path(SIGN_PATH);
    }
    let [role, issued] = &request.units;
    // Send `hosts` even if it is empty. Otherwise CFSSL uses the names in the CSR.
    let body = json!({
        "certificate_request": request.csr_pem,
        "hosts": request.dns_names,
        "subject": {"CN": request.common_name, "names": [{"O": request.organization, "OU": role}, {"OU": issued}]},
    });
    let unreachable = |error: reqwest::Error| CaFailure::Unreachable(root_cause(&error));
    let post = client.post(url).header(CONTENT_TYPE, "application/json");
    let mut response = post.body(body.to_string()).send().await.map_err(unreachable)?;
    let mut reply = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        if reply.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(CaFailure::TooLarge);
        }
        reply.extend_from_slice(&chunk);
    }
    let reply: Value = serde_json::from_slice(&reply).unwrap_or_default();
    if let Some(message) = reply["errors"][0]["message"].as_str() {
        return Err(CaFailure::Refused(message.to_owned()));
    }
    let certificate = match reply["result"]["certificate"].as_str() {
        Some(certificate) if response.status().is_success() && reply["success"] == true => certificate,
        _ => return Err(CaFailure::NoCertificate(response.status().as_u16())),
    };
    request.verify(certificate, root_pem, wall_now())?;
    Ok(certificate.to_owned())
}

/// Returns the innermost error's message. The outer errors only name layers of the HTTP client.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests;
