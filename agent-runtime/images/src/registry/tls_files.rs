//! TLS settings from individual files, for clients other than the registry's.

use std::path::Path;
use std::sync::Arc;

use super::certificates::{CertFileError, Certificates};
use super::trust;

/// Builds a client configuration that trusts `ca` besides the system's CAs, and presents the certificate and
/// key of `identity`. Blocks.
///
/// # Errors
/// Returns a message that names the unusable file.
pub fn tls_config(
    ca: Option<&Path>,
    identity: Option<(&Path, &Path)>,
    is_insecure: bool,
) -> Result<rustls::ClientConfig, String> {
    let describe = |error: CertFileError| format!("{}: {}", error.file.display(), error.problem);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut certificates = Certificates::default();
    if let Some(ca) = ca {
        certificates.add_roots(ca).map_err(describe)?;
    }
    if let Some((cert, key)) = identity {
        certificates.add_pair(cert, key, &provider).map_err(describe)?;
    }
    trust::config(&certificates, is_insecure, provider).map_err(|error| error.to_string())
}
