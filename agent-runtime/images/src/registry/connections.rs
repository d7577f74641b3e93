//! Builds and caches the HTTP clients for registries: one that trusts the system's CAs, one for insecure
//! registries, and one for each registry with its own certificates (see `certificates`).
//!
//! The certificate directory is checked before each request and reloaded when it has changed.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use reqwest::{Client, Proxy, Url, redirect};
use rustls::AlertDescription as Alert;
use rustls::crypto::CryptoProvider;

use super::attempt::{AttemptError, RegistryError, unreachable};
use super::certificates::{CertFileError, Certificates, DirStamp, dir_stamp};
use super::proxy::without_login;
use super::settings::{InsecureRegistry, RegistrySettings, host_and_port, is_loopback, strip_port};
use super::{signatures, trust};
use crate::image::Reference;

/// Timeout for connecting to a registry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for connecting to a mirror. Shorter because the registry is a fallback.
const MIRROR_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time after which the kernel closes a connection whose peer accepts no data. The default of `reqwest`, 30 s, is too short
/// for a registry that waits for its storage during an upload.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of cached clients. The cache is cleared when it is full.
const MAX_CLIENTS: usize = 100;

/// The API host of Docker Hub.
pub(super) const HUB_HOST: &str = "registry-1.docker.io";

/// The settings that distinguish cached clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ClientKey {
    certs_dir: Option<PathBuf>,
    is_insecure: bool,
    is_mirror: bool,
}

/// A cached client, with the file listing of its certificate directory and the certificates read from it.
type CachedClient = (DirStamp, Client, Arc<Certificates>);

/// The HTTP client and TLS settings for one host.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) http: Client,
    /// Whether any certificate, and plain HTTP, is accepted.
    pub(super) is_insecure: bool,
    certificates: Arc<Certificates>,
    /// The host's certificate directory, which may not exist.
    certs_dir: PathBuf,
    settings: Arc<RegistrySettings>,
}

/// A cache of HTTP clients. Cheap to clone.
#[derive(Clone)]
pub(super) struct Connections {
    settings: Arc<RegistrySettings>,
    provider: Arc<CryptoProvider>,
    clients: Arc<Mutex<HashMap<ClientKey, CachedClient>>>,
}

impl Connections {
    pub(super) fn new(settings: Arc<RegistrySettings>) -> Self {
        let provider = Arc::new(signatures::provider());
        // Make this the default provider, for the process's other HTTPS clients. That fails only if a default
        // is already installed.
        drop(CryptoProvider::install_default((*provider).clone()));
        Self {
            settings,
            provider,
            clients: Arc::default(),
        }
    }

    pub(super) fn settings(&self) -> &RegistrySettings {
        &self.settings
    }

    /// Returns the connection to a registry or mirror, by `host[:port]`.
    pub(super) async fn for_registry(
        &self,
        host: &str,
        is_mirror: bool,
    ) -> Result<Connection, RegistryError> {
        let (key, certs_dir, files) = self.client_key(host).await;
        self.open(host, ClientKey { is_mirror, ..key }, certs_dir, files)
    }

    /// Returns the connection to a server that a registry refers to. As in Docker, the registry's TLS settings apply, unless
    /// the server has its own.
    pub(super) async fn for_other_server(
        &self,
        url: &Url,
        registry: &Connection,
    ) -> Result<Connection, RegistryError> {
        let host = host_and_port(url);
        let (key, certs_dir, files) = self.client_key(&host).await;
        if key == ClientKey::default() {
            return Ok(registry.clone());
        }
        self.open(&host, key, certs_dir, files)
    }

    /// Returns a client that trusts the system's CAs only.
    pub(super) fn web_client(&self) -> Result<Client, RegistryError> {
        Ok(self
            .open("", ClientKey::default(), PathBuf::new(), DirStamp::new())?
            .http)
    }

    /// Returns the cache key for `host`, its certificate directory, and a listing of that directory for
    /// detecting changes.
    async fn client_key(&self, host: &str) -> (ClientKey, PathBuf, DirStamp) {
        let is_configured_insecure = self.is_configured_insecure(host).await;
        let (certs_dir, files) = self.find_certs_dir(host);
        let key = ClientKey {
            certs_dir: files.is_some().then(|| certs_dir.clone()),
            // A loopback registry is verified if certificates were provided for it.
            is_insecure: is_configured_insecure
                || (is_loopback(host) && files.as_ref().is_none_or(Vec::is_empty)),
            is_mirror: false,
        };
        (key, certs_dir, files.unwrap_or_default())
    }

    fn open(
        &self,
        host: &str,
        key: ClientKey,
        certs_dir: PathBuf,
        files: DirStamp,
    ) -> Result<Connection, RegistryError> {
        let file_problem = |problem: CertFileError| RegistryError::CertificateFile {
            registry: host.to_owned(),
            file: problem.file.display().to_string(),
            problem: problem.problem,
        };
        let is_insecure = key.is_insecure;
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let (http, certificates) = match clients.get(&key) {
            Some((stamp, http, certificates)) if *stamp == files => (http.clone(), Arc::clone(certificates)),
            _ => {
                let certificates = Certificates::read(&files, &self.provider).map_err(file_problem)?;
                let certificates = Arc::new(certificates);
                let http = self.client(&key, &certificates)?;
                if clients.len() >= MAX_CLIENTS {
                    clients.clear();
                }
                clients.insert(key, (files, http.clone(), Arc::clone(&certificates)));
                (http, certificates)
            }
        };
        Ok(Connection {
            http,
            is_insecure,
            certificates,
            certs_dir,
            settings: Arc::clone(&self.settings),
        })
    }

    fn client(&self, key: &ClientKey, certificates: &Certificates) -> Result<Client, RegistryError> {
        let connect_timeout = if key.is_mirror {
            MIRROR_CONNECT_TIMEOUT
        } else {
            CONNECT_TIMEOUT
        };
        let tls = trust::config(certificates, key.is_insecure, Arc::clone(&self.provider));
        let proxies = self.settings.proxies.clone();
        let builder = Client::builder()
            .connect_timeout(connect_timeout)
            .tcp_user_timeout(TCP_USER_TIMEOUT)
            .redirect(redirect::Policy::none())
            .proxy(Proxy::custom(move |url| proxies.select(url).cloned()))
            .tls_backend_preconfigured(tls.map_err(RegistryError::Tls)?)
            .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")));
        builder.build().map_err(RegistryError::Setup)
    }

    /// Returns the first existing certificate directory for `host` and its file listing. If there is none,
    /// returns the path at which the user should create it.
    fn find_certs_dir(&self, host: &str) -> (PathBuf, Option<DirStamp>) {
        let name = match host {
            HUB_HOST => "docker.io",
            other => other,
        };
        let dirs = &self.settings.certs_dirs;
        let recommended = dirs.first().map(|dir| dir.join(name)).unwrap_or_default();
        // The name may be that of a token server, which the registry chooses. Prevent path traversal.
        if name.starts_with('.') || name.contains('/') {
            return (recommended, None);
        }
        let found = dirs.iter().map(|dir| dir.join(name));
        let mut found =
            found.filter_map(|certs_dir| dir_stamp(&certs_dir).map(|files| (certs_dir, Some(files))));
        found.next().unwrap_or((recommended, None))
    }

    /// Returns whether the settings list `host` as insecure, by name or by one of its addresses.
    async fn is_configured_insecure(&self, host: &str) -> bool {
        let insecure = &self.settings.insecure;
        let is_host =
            |entry: &InsecureRegistry| matches!(entry, InsecureRegistry::Named(name) if name == host);
        if insecure.iter().any(is_host) {
            return true;
        }
        let has_ranges = insecure
            .iter()
            .any(|entry| matches!(entry, InsecureRegistry::Range { .. }));
        if !has_ranges {
            return false;
        }
        let is_in_range = |address: IpAddr| insecure.iter().any(|entry| entry.contains(address));
        let name = strip_port(host);
        match name.parse() {
            Ok(address) => is_in_range(address),
            Err(_) => tokio::net::lookup_host((name, 0))
                .await
                .is_ok_and(|mut found| found.any(|address| is_in_range(address.ip()))),
        }
    }
}

impl Connection {
    /// Converts the error of a request that got no response.
    pub(super) fn request_error(&self, reference: &Reference, url: &Url, error: io::Error) -> AttemptError {
        let problem = match tls_error(&error) {
            Some(rustls::Error::InvalidCertificate(_)) => self.untrusted_message(),
            Some(rustls::Error::AlertReceived(alert)) if is_certificate_alert(*alert) => {
                self.rejected_client_message()
            }
            _ => return self.unreachable(reference, url, error),
        };
        AttemptError::permanent(RegistryError::Certificate {
            registry: reference.registry().to_owned(),
            problem,
            source: Arc::new(error),
        })
    }

    /// Returns the client certificate files, for error messages.
    pub(super) fn client_files(&self) -> &[String] {
        &self.certificates.client_files
    }

    fn unreachable(&self, reference: &Reference, url: &Url, source: io::Error) -> AttemptError {
        let Some(proxy) = self.settings.proxies.select(url) else {
            return unreachable(reference, source);
        };
        let error = RegistryError::Proxy {
            registry: reference.registry().to_owned(),
            proxy: without_login(proxy),
            host: host_and_port(url),
            source,
        };
        AttemptError {
            retryable: true,
            ..AttemptError::permanent(error)
        }
    }

    fn untrusted_message(&self) -> String {
        let certs_dir = self.certs_dir.display();
        match self.certificates.root_files.as_slice() {
            [] => format!(
                "has a certificate that this node does not trust: put its CA certificate into \
                 {certs_dir}/ca.crt, or name it as an insecure registry in the settings"
            ),
            files => format!(
                "has a certificate that is not accepted with {}",
                files.join(" and ")
            ),
        }
    }

    fn rejected_client_message(&self) -> String {
        let certs_dir = self.certs_dir.display();
        match self.certificates.client_files.as_slice() {
            [] => {
                format!("wants a client certificate: put it into {certs_dir}, as client.cert and client.key")
            }
            files => format!("does not accept the client certificate {}", files.join(" or ")),
        }
    }
}

/// Returns whether `alert` means that the client certificate is missing or was rejected (RFC 8446, section
/// 6.2).
fn is_certificate_alert(alert: Alert) -> bool {
    let all = [
        Alert::BadCertificate,
        Alert::UnsupportedCertificate,
        Alert::CertificateRevoked,
        Alert::CertificateExpired,
        Alert::CertificateUnknown,
        Alert::CertificateRequired,
        Alert::UnknownCA,
        Alert::AccessDenied,
    ];
    all.contains(&alert)
}

/// Finds the TLS error in an error's chain. `io::Error::source` skips the wrapped error, so `get_ref` is used
/// for those.
pub(super) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn recognises_loopback_hosts() {
        for host in [
            "localhost",
            "localhost:5000",
            "127.0.0.1",
            "127.9.8.7:5000",
            "[::1]:5000",
            "[::1]",
        ] {
            assert!(is_loopback(host), "{host}");
        }
        for host in [
            "localhost.example:5000",
            "127.0.0.1.example",
            "10.0.0.1:5000",
            "[fe80::1]:5000",
            "docker.io",
            "127.example",
        ] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
