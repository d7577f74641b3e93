//! Validates a cluster's external CAs: their URLs, and that all of them sign with the cluster's root.
//!
//! Certificates are compared as text here; the manager parses the root at bootstrap.

use super::FieldErrors;
use crate::model::{ClusterStatus, ExternalCa};

/// Maximum number of external CAs. All must be tried within the time that a node waits for its certificate.
const MAX_EXTERNAL_CAS: usize = 8;

/// The longest URL that common HTTP servers accept.
const MAX_URL_BYTES: usize = 2048;

/// Maximum size of a CA certificate: several times that of a root certificate with a 4096-bit RSA key.
const MAX_CERTIFICATE_BYTES: usize = 16 * 1024;

pub(super) fn check(errors: &mut FieldErrors, cas: &[ExternalCa]) {
    if cas.len() > MAX_EXTERNAL_CAS {
        return errors.expected("external_cas", "at most 8", cas.len());
    }
    let root = cas.iter().find_map(|ca| pem_body(&ca.certificate));
    for (n, ca) in cas.iter().enumerate() {
        url(errors, format!("external_cas[{n}].url"), &ca.url);
        let field = format!("external_cas[{n}].certificate");
        match pem_body(&ca.certificate) {
            // Do not echo the value: it may be a private key.
            None if !ca.certificate.is_empty() => errors.invalid(
                field,
                "expected one certificate in PEM of at most 16 KiB, found something else; \
                 give the CA's certificate alone, without a key or a chain",
            ),
            Some(body) if Some(&body) != root.as_ref() => errors.invalid(
                field,
                "expected the same root certificate for all external CAs, found a second one; a cluster has one root",
            ),
            Some(_) | None => {}
        }
    }
}

pub(super) fn check_against_root(errors: &mut FieldErrors, cas: &[ExternalCa], status: &ClusterStatus) {
    let has_root_key = !status.sealed_root_key.is_empty();
    if has_root_key && !cas.is_empty() {
        return errors.invalid(
            "external_cas",
            "only this cluster's managers have the key of its root, so no external CA can sign for it; \
             make a new cluster with `shoal cluster init --external-ca`",
        );
    }
    if !has_root_key && cas.is_empty() && !status.root_certificate.is_empty() {
        return errors.invalid(
            "external_cas",
            "expected at least one external CA, found none; the managers do not have the root's key and cannot sign",
        );
    }
    let root = pem_body(&status.root_certificate);
    for (n, ca) in cas.iter().enumerate() {
        if pem_body(&ca.certificate).is_some_and(|body| Some(body) != root) {
            errors.invalid(
                format!("external_cas[{n}].certificate"),
                "expected the cluster's root certificate, found another one; the root cannot be changed, \
                 so name a CA that signs with it and leave cacert out",
            );
        }
    }
}

fn url(errors: &mut FieldErrors, field: String, url: &str) {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let host = rest.and_then(|rest| rest.split(['/', '?', '#']).next());
    let host = host.unwrap_or_default();
    if host.contains('@') {
        let message =
            "expected a URL without a user name or password, since the cluster's settings are no secret";
        errors.invalid(field, message);
    } else if host.is_empty() || url.len() > MAX_URL_BYTES || !url.chars().all(|c| c.is_ascii_graphic()) {
        let expected = "a URL such as https://ca.example.com:8888/api/v1/cfssl/sign";
        errors.expected(field, expected, format!("{url:.100?}"));
    }
}

/// Returns the Base64 body without whitespace, if `pem` is exactly one PEM certificate.
fn pem_body(pem: &str) -> Option<String> {
    let body = pem.trim().strip_prefix("-----BEGIN CERTIFICATE-----")?;
    let body = body.strip_suffix("-----END CERTIFICATE-----")?;
    let body: String = body.split_whitespace().collect();
    let is_base64 = body
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "+/=".contains(c));
    (is_base64 && !body.is_empty() && pem.len() <= MAX_CERTIFICATE_BYTES).then_some(body)
}

#[cfg(test)]
mod tests {
    use crate::{
        model::{ClusterSpec, ClusterStatus, ExternalCa},
        request::validate,
    };

    const URL: &str = "https://ca.example.com/api/v1/cfssl/sign";

    fn pem(body: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n")
    }

    fn spec(cas: &[(&str, &str)]) -> ClusterSpec {
        let cas = cas.iter().map(|(url, certificate)| ExternalCa {
            url: (*url).to_owned(),
            certificate: (*certificate).to_owned(),
        });
        ClusterSpec {
            external_cas: cas.collect(),
            ..ClusterSpec::default()
        }
    }

    #[test]
    fn external_cas_have_urls_and_one_root() {
        let root = pem("AAAA");
        let other = pem("BBBB");
        let with_key = format!("{root}-----BEGIN PRIVATE KEY-----\nCCCC\n-----END PRIVATE KEY-----\n");
        let chain = format!("{root}{other}");
        for (cas, expected) in [
            (&[(URL, root.as_str()), ("http://[::1]:8888", "")][..], None),
            (&[("ca.example.com", "")], Some("external_cas[0].url")),
            (&[("https:///sign", "")], Some("external_cas[0].url")),
            (&[("https://me:secret@ca", "")], Some("external_cas[0].url")),
            (&[(URL, &with_key)], Some("external_cas[0].certificate")),
            (&[(URL, &chain)], Some("external_cas[0].certificate")),
            (
                &[(URL, &root), (URL, &other)],
                Some("external_cas[1].certificate"),
            ),
            (&[(URL, ""); 9], Some("external_cas")),
        ] {
            let errors = validate::cluster(&spec(cas));
            let fields: Vec<_> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields, Vec::from_iter(expected), "{cas:?}");
        }
    }

    #[test]
    fn an_update_keeps_the_root_and_a_signer() {
        let check = |cas: &[(&str, &str)], key: &[u8], expected: &str| {
            let status = ClusterStatus {
                root_certificate: pem("AAAABBBB"),
                sealed_root_key: key.to_vec(),
                ..ClusterStatus::default()
            };
            let errors = validate::external_cas(&spec(cas), &status);
            let message = errors.first().map_or("accepted", |error| &error.message);
            assert!(message.contains(expected), "{message}");
        };
        check(&[(URL, ""), (URL, &pem("AAAA\r\nBBBB"))], b"", "accepted");
        check(&[(URL, &pem("CCCC"))], b"", "found another one");
        check(&[], b"", "at least one");
        check(&[], b"key", "accepted");
        check(&[(URL, "")], b"key", "no external CA can sign");
    }
}
