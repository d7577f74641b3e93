//! Tests of registries with private CAs or client certificates, and of invalid certificate files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

use super::challenges::{image_digest, pull_into, serve_image};
use super::server::{MockResponse, MockServer};
use super::{open, open_with};
use crate::image::{Images, RegistrySettings};

/// A self-signed CA certificate.
struct Authority {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
    key_pem: String,
}

/// A certificate signed by an `Authority`.
struct SignedCert {
    certificate: Certificate,
    key: KeyPair,
}

/// Returns parameters for a 127.0.0.1 certificate that is valid until the end of `last_year`.
fn params(name: &str, last_year: i32) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("names");
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(2019, 1, 1);
    params.not_after = date_time_ymd(last_year, 12, 31);
    params
}

impl Authority {
    fn new(name: &str, last_year: i32) -> Self {
        let key = KeyPair::generate().expect("key");
        let mut params = params(name, last_year);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self {
            certificate: params.self_signed(&key).expect("certificate"),
            key_pem: key.serialize_pem(),
            issuer: Issuer::new(params, key),
        }
    }

    fn sign(&self, name: &str, last_year: i32) -> SignedCert {
        let key = KeyPair::generate().expect("key");
        let certificate = params(name, last_year).signed_by(&key, &self.issuer);
        SignedCert {
            certificate: certificate.expect("certificate"),
            key,
        }
    }
}

/// Starts a TLS registry. If `clients` is given, it requires a client certificate from that CA.
async fn serve(
    certificate: &CertificateDer<'static>,
    key: &KeyPair,
    clients: Option<&Authority>,
) -> MockServer {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().expect("versions");
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.certificate.der().clone()).expect("root");
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            builder.with_client_cert_verifier(verifier.build().expect("verifier"))
        }
    };
    let chain: Vec<CertificateDer<'static>> = vec![certificate.clone()];
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("key");
    let config = builder.with_single_cert(chain, key).expect("configuration");
    MockServer::start_tls(config, |_, request| serve_image(request)).await
}

/// An image store with a certificate directory for one registry.
struct Node {
    _scratch: tempfile::TempDir,
    certs_dir: PathBuf,
    images: Images,
}

impl Node {
    async fn new(registry: &MockServer) -> Self {
        Self::with_mirrors(registry, &[]).await
    }

    /// Creates a store whose certificate directory is for `server`.
    async fn with_mirrors(server: &MockServer, mirrors: &[String]) -> Self {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let certs = scratch.path().join("certs.d");
        let certs_dir = certs.join(&server.address);
        std::fs::create_dir_all(&certs_dir).expect("folder");
        let registries = RegistrySettings {
            certs_dirs: vec![scratch.path().join("none"), certs],
            mirrors: mirrors.iter().map(|text| text.parse().expect(text)).collect(),
            ..RegistrySettings::default()
        };
        Self {
            images: open_with(scratch.path(), registries).await,
            _scratch: scratch,
            certs_dir,
        }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.certs_dir.join(name), text).expect("write");
    }

    fn write_client(&self, client: &SignedCert) {
        self.write("client.cert", &client.certificate.pem());
        self.write("client.key", &client.key.serialize_pem());
    }

    async fn fails(&self, registry: &MockServer, expect: &[&str]) {
        let pulled = pull_into(&self.images, &registry.address, None).await.pulled;
        let error = pulled.expect_err("expected a failure");
        for expected in expect {
            assert!(error.contains(expected), "expected {expected:?}: {error}");
        }
    }

    async fn succeeds(&self, registry: &MockServer) {
        let pulled = pull_into(&self.images, &registry.address, None).await.pulled;
        assert_eq!(pulled, Ok(image_digest()));
    }
}

fn file(certs_dir: &Path, name: &str) -> String {
    certs_dir.join(name).display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_registry_once_its_ca_is_installed() {
    let company = Authority::new("company", 2999);
    let other = Authority::new("other", 2999);
    let server_cert = company.sign("registry", 2999);
    let registry = serve(server_cert.certificate.der(), &server_cert.key, None).await;
    let node = Node::new(&registry).await;
    let ca = file(&node.certs_dir, "ca.crt");
    node.write("ca.crt", &other.certificate.pem());
    node.fails(&registry, &["not accepted with", &ca, "UnknownIssuer"])
        .await;
    // Changed files are reloaded, and a bundle may contain other CAs too.
    let expired = Authority::new("company", 2020);
    node.write("ca.crt", &expired.certificate.pem());
    node.fails(&registry, &[&format!("{ca} (expired on 2020-12-31)")])
        .await;
    node.write("ca.crt", "-----BEGIN nothing");
    node.fails(&registry, &[&ca, "expected certificates in PEM format"])
        .await;
    node.write("ca.crt", &(other.certificate.pem() + &company.certificate.pem()));
    node.succeeds(&registry).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uses_mirror_once_its_ca_is_installed() {
    let company = Authority::new("company", 2999);
    let server_cert = company.sign("mirror", 2999);
    let mirror = serve(server_cert.certificate.der(), &server_cert.key, None).await;
    let registry = MockServer::start(|_, _| MockResponse(404, Vec::new(), Vec::new())).await;
    let address = format!("{}=https://{}", registry.address, mirror.address);
    let node = Node::with_mirrors(&mirror, &[address]).await;
    node.write("ca.crt", &Authority::new("other", 2999).certificate.pem());
    node.fails(&registry, &["did not give", "UnknownIssuer"]).await;
    node.write("ca.crt", &company.certificate.pem());
    node.succeeds(&registry).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_installed_self_signed_certificate() {
    // As in Docker's documentation, the certificate is also a CA.
    let server_cert = Authority::new("registry", 2999);
    let key = KeyPair::from_pem(&server_cert.key_pem).expect("key");
    let registry = serve(server_cert.certificate.der(), &key, None).await;
    let node = Node::new(&registry).await;
    node.write("domain.crt", &server_cert.certificate.pem());
    node.succeeds(&registry).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_matching_client_certificate() {
    let company = Authority::new("company", 2999);
    let other = Authority::new("other", 2999);
    let server_cert = company.sign("registry", 2999);
    let registry = serve(server_cert.certificate.der(), &server_cert.key, Some(&company)).await;
    let node = Node::new(&registry).await;
    let [cert, key] = ["client.cert", "client.key"].map(|name| file(&node.certs_dir, name));
    node.write("ca.crt", &company.certificate.pem());
    node.fails(
        &registry,
        &[
            "wants a client certificate",
            &node.certs_dir.display().to_string(),
        ],
    )
    .await;
    node.write("client.cert", &company.sign("node", 2999).certificate.pem());
    node.fails(&registry, &[&cert, "expected its key beside it"])
        .await;
    node.write("client.key", &company.sign("another", 2999).key.serialize_pem());
    node.fails(&registry, &[&key, "does not match the certificate in", &cert])
        .await;
    node.write_client(&company.sign("node", 2020));
    node.fails(
        &registry,
        &["does not accept", &format!("{cert} (expired on 2020-12-31)")],
    )
    .await;
    node.write_client(&company.sign("node", 2999));
    node.succeeds(&registry).await;
    // Of several client certificates, the one from the accepted CA is sent.
    node.write_client(&other.sign("node", 2999));
    let second = company.sign("node", 2999);
    node.write("second.cert", &second.certificate.pem());
    node.write("second.key", &second.key.serialize_pem());
    node.succeeds(&registry).await;
}

/// Creates a CA on a curve and a certificate for `key` that it signed. `rcgen` cannot sign with P-521 or SHA-512.
fn sign_with_openssl(curve: &str, hash: &str, key: &KeyPair) -> (String, CertificateDer<'static>) {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let path = |name| scratch.path().join(name);
    std::fs::write(path("key"), key.serialize_pem()).expect("write");
    for args in [
        format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -subj /CN=ca -keyout ca.key -out ca"),
        "-CA ca -CAkey ca.key -key key -subj /CN=registry -out cert -addext subjectAltName=IP:127.0.0.1 \
         -addext basicConstraints=CA:FALSE"
            .to_owned(),
    ] {
        let mut openssl = std::process::Command::new("openssl");
        openssl.args(["req", "-x509", hash]).args(args.split(' '));
        let output = openssl
            .current_dir(scratch.path())
            .output()
            .expect("openssl is installed");
        assert!(output.status.success(), "{output:?}");
    }
    let certificate = CertificateDer::from_pem_file(path("cert")).expect("certificate");
    (std::fs::read_to_string(path("ca")).expect("read"), certificate)
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_ca_with_p521_or_sha512() {
    let key = KeyPair::generate().expect("key");
    for (curve, hash) in [
        ("P-521", "-sha512"),
        ("P-521", "-sha256"),
        ("P-384", "-sha512"),
        ("P-256", "-sha512"),
    ] {
        let (ca, certificate) = sign_with_openssl(curve, hash, &key);
        let registry = serve(&certificate, &key, None).await;
        let node = Node::new(&registry).await;
        // A CA with the same name but another key must be rejected.
        node.write("ca.crt", &sign_with_openssl(curve, hash, &key).0);
        node.fails(&registry, &["BadSignature"]).await;
        // The right CA is accepted, even with a byte-order mark and CRLF, as Notepad saves it.
        node.write("ca.crt", &format!("\u{feff}{}", ca.replace('\n', "\r\n")));
        node.succeeds(&registry).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn insecure_registry_may_use_tls_or_redirect_to_it() {
    let server_cert = Authority::new("unknown", 2999).sign("registry", 2020);
    let secure = serve(server_cert.certificate.der(), &server_cert.key, None).await;
    let target = format!("location: https://{}", secure.address);
    let plain = MockServer::start(move |_, request| {
        MockResponse(308, vec![format!("{target}{}", request.path)], Vec::new())
    })
    .await;
    for registry in [&secure, &plain] {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path(), &registry.address).await;
        assert_eq!(
            pull_into(&images, &registry.address, None).await.pulled,
            Ok(image_digest())
        );
    }
}
