//! Verifies that a proxy can use a certificate, and reads its validity period.

use rustls::{
    client::verify_server_name,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    sign::CertifiedKey,
};
use shoal_core::{
    model::{HostCertificate, HttpRoute, IssuedCertificate, SecretText, WallTime, syntax::decode},
    routing::routes,
    store::StoreView,
};
use std::collections::BTreeMap;

/// Returns the state of each routed host's certificate, without private keys.
pub fn route_certificates(view: &StoreView) -> BTreeMap<&str, HostCertificate> {
    let hosts: BTreeMap<_, _> = routes::all(view)
        .map(|(_, route)| (route.host.as_str(), route))
        .collect();
    hosts
        .into_iter()
        .filter_map(|(host, route)| Some((host, of_route(view, route)?)))
        .chain(routes::dashboard_host(view).and_then(|host| Some((host, view.certificate(host)?.redacted()))))
        .collect()
}

/// Checks a chain and its key. Errors quote neither.
pub(super) fn inspect(pem: String, host: &str) -> Result<IssuedCertificate, &'static str> {
    const MALFORMED: &str = "the certificate is malformed";
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).or(Err("the private key is malformed"))?;
    let pair = CertifiedKey::from_der(chain.or(Err(MALFORMED))?, key, &default_provider());
    let pair = pair.or(Err(
        "the private key is unsupported or does not belong to the first certificate",
    ))?;
    let leaf = pair.cert.first().ok_or(MALFORMED)?;
    let name =
        ServerName::try_from(host.replace('*', "any-label")).or(Err("no certificate can name this host"))?;
    verify_server_name(&leaf.try_into().or(Err(MALFORMED))?, &name)
        .or(Err("the certificate is for other hosts"))?;
    let (_, parsed) = x509_parser::parse_x509_certificate(leaf).or(Err(MALFORMED))?;
    let validity = parsed.validity();
    let [not_before, not_after] =
        [validity.not_before, validity.not_after].map(|it| from_unix(it.timestamp()));
    Ok(IssuedCertificate {
        pem: SecretText(pem),
        not_before,
        not_after,
    })
}

pub(super) fn from_unix(seconds: i64) -> WallTime {
    WallTime(seconds.saturating_mul(1_000_000_000))
}

fn of_route(view: &StoreView, route: &HttpRoute) -> Option<HostCertificate> {
    let Some(name) = route.tls.secret() else {
        if !route.uses_acme() {
            return None;
        }
        return Some(view.certificate(&route.host)?.redacted());
    };
    let mut certificate = HostCertificate::default();
    match inspect(decode(routes::secret(view, name)?.bytes()).ok()?, &route.host) {
        Ok(issued) => certificate.issued = Some(issued),
        Err(error) => (certificate.error, certificate.failures) = (error.to_owned(), 1),
    }
    Some(certificate.redacted())
}
