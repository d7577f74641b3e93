//! HTTP clients for registries: one for those with a certificate that this machine knows anyhow, one for insecure ones, and
//! one for each that has certificates of its own (`certificates`).
//!
//! A folder of certificates is looked at before each request, and read again when something in it has changed.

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

use super::attempt::{Attempt, RegistryError, unreachable};
use super::certificates::{Certificates, FileProblem, Stamp, stamp};
use super::proxy::without_login;
use super::settings::{InsecureRegistry, RegistrySettings, host_of, is_loopback, name_of};
use super::{signatures, trust};
use crate::image::Reference;

/// A connection that takes longer is given up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for a mirror: its registry can be asked instead.
const MIRROR_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time after which the kernel closes a connection whose peer accepts no data. The default of `reqwest`, 30 s, is too short
/// for a registry that waits for its storage during an upload.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(120);

/// Clients kept; all are forgotten when there are more.
const MAX_CLIENTS: usize = 100;

/// Where Docker Hub answers.
pub(super) const HUB_HOST: &str = "registry-1.docker.io";

/// What one client was made for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Purpose {
    folder: Option<PathBuf>,
    is_lenient: bool,
    is_mirror: bool,
}

/// A client, and the state of the folder that it was made from.
type KnownClient = (Stamp, Client, Arc<Certificates>);

/// A way to one host.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) http: Client,
    /// It accepts any certificate, and plain HTTP.
    pub(super) is_lenient: bool,
    certificates: Arc<Certificates>,
    /// Where certificates for the host are, or belong.
    folder: PathBuf,
    settings: Arc<RegistrySettings>,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Connections {
    settings: Arc<RegistrySettings>,
    provider: Arc<CryptoProvider>,
    known: Arc<Mutex<HashMap<Purpose, KnownClient>>>,
}

impl Connections {
    pub(super) fn new(settings: Arc<RegistrySettings>) -> Self {
        let provider = Arc::new(signatures::provider());
        // Other HTTPS clients of the process use the default. Installing fails only if it was done before.
        drop(CryptoProvider::install_default((*provider).clone()));
        Self {
            settings,
            provider,
            known: Arc::default(),
        }
    }

    pub(super) fn settings(&self) -> &RegistrySettings {
        &self.settings
    }

    /// Returns the connection to a registry or mirror, by `host[:port]`.
    pub(super) async fn to(&self, host: &str, is_mirror: bool) -> Result<Connection, RegistryError> {
        let (purpose, folder, files) = self.purpose(host).await;
        self.open(host, Purpose { is_mirror, ..purpose }, folder, files)
    }

    /// Returns the connection to a server that a registry refers to. As in Docker, the registry's TLS settings apply, unless
    /// the server has its own.
    pub(super) async fn to_other(
        &self,
        url: &Url,
        registry: &Connection,
    ) -> Result<Connection, RegistryError> {
        let host = host_of(url);
        let (purpose, folder, files) = self.purpose(&host).await;
        if purpose == Purpose::default() {
            return Ok(registry.clone());
        }
        self.open(&host, purpose, folder, files)
    }

    /// Returns a client that trusts the system's CAs only.
    pub(super) fn to_web(&self) -> Result<Client, RegistryError> {
        Ok(self
            .open("", Purpose::default(), PathBuf::new(), Stamp::new())?
            .http)
    }

    /// Returns the kind of client that a host needs, its folder of certificates, and that folder's state.
    async fn purpose(&self, host: &str) -> (Purpose, PathBuf, Stamp) {
        let is_named_insecure = self.is_named_insecure(host).await;
        let (folder, files) = self.folder(host);
        let purpose = Purpose {
            folder: files.is_some().then(|| folder.clone()),
            // Certificates that were provided for a loopback registry are checked.
            is_lenient: is_named_insecure || (is_loopback(host) && files.as_ref().is_none_or(Vec::is_empty)),
            is_mirror: false,
        };
        (purpose, folder, files.unwrap_or_default())
    }

    fn open(
        &self,
        host: &str,
        purpose: Purpose,
        folder: PathBuf,
        files: Stamp,
    ) -> Result<Connection, RegistryError> {
        let file_problem = |problem: FileProblem| RegistryError::CertificateFile {
            registry: host.to_owned(),
            file: problem.file.display().to_string(),
            problem: problem.problem,
        };
        let is_lenient = purpose.is_lenient;
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let (http, certificates) = match known.get(&purpose) {
            Some((stamp, http, certificates)) if *stamp == files => (http.clone(), Arc::clone(certificates)),
            _ => {
                let certificates = Certificates::read(&files, &self.provider).map_err(file_problem)?;
                let certificates = Arc::new(certificates);
                let http = self.client(&purpose, &certificates)?;
                if known.len() >= MAX_CLIENTS {
                    known.clear();
                }
                known.insert(purpose, (files, http.clone(), Arc::clone(&certificates)));
                (http, certificates)
            }
        };
        Ok(Connection {
            http,
            is_lenient,
            certificates,
            folder,
            settings: Arc::clone(&self.settings),
        })
    }

    fn client(&self, purpose: &Purpose, certificates: &Certificates) -> Result<Client, RegistryError> {
        let connect_timeout = match purpose.is_mirror {
            true => MIRROR_CONNECT_TIMEOUT,
            false => CONNECT_TIMEOUT,
        };
        let tls = trust::config(certificates, purpose.is_lenient, Arc::clone(&self.provider));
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

    /// The first folder for the host, with its files; else the place where one belongs.
    fn folder(&self, host: &str) -> (PathBuf, Option<Stamp>) {
        let name = match host {
            HUB_HOST => "docker.io",
            other => other,
        };
        let dirs = &self.settings.certs_dirs;
        let advised = dirs.first().map(|dir| dir.join(name)).unwrap_or_default();
        // A token server's host is the registry's word: it leads to no other folder.
        if name.starts_with('.') || name.contains('/') {
            return (advised, None);
        }
        let found = dirs.iter().map(|dir| dir.join(name));
        let mut found = found.filter_map(|folder| stamp(&folder).map(|files| (folder, Some(files))));
        found.next().unwrap_or((advised, None))
    }

    /// By its name, or by an address that it has.
    async fn is_named_insecure(&self, host: &str) -> bool {
        let insecure = &self.settings.insecure;
        let is_host = |one: &InsecureRegistry| matches!(one, InsecureRegistry::Named(name) if name == host);
        if insecure.iter().any(is_host) {
            return true;
        }
        let has_ranges = insecure
            .iter()
            .any(|one| matches!(one, InsecureRegistry::Range { .. }));
        if !has_ranges {
            return false;
        }
        let is_in_range = |address: IpAddr| insecure.iter().any(|one| one.has(address));
        let name = name_of(host);
        match name.parse() {
            Ok(address) => is_in_range(address),
            Err(_) => tokio::net::lookup_host((name, 0))
                .await
                .is_ok_and(|mut found| found.any(|address| is_in_range(address.ip()))),
        }
    }
}

impl Connection {
    /// What a request that got no answer means.
    pub(super) fn failed(&self, reference: &Reference, url: &Url, error: io::Error) -> Attempt {
        let problem = match tls_error(&error) {
            Some(rustls::Error::InvalidCertificate(_)) => self.untrusted(),
            Some(rustls::Error::AlertReceived(alert)) if is_about_certificates(*alert) => self.refused(),
            _ => return self.unreachable(reference, url, error),
        };
        Attempt::last(RegistryError::Certificate {
            registry: reference.registry().to_owned(),
            problem,
            source: Arc::new(error),
        })
    }

    /// The client certificates, for an answer that is about them.
    pub(super) fn client_files(&self) -> &[String] {
        &self.certificates.client_files
    }

    fn unreachable(&self, reference: &Reference, url: &Url, source: io::Error) -> Attempt {
        let Some(proxy) = self.settings.proxies.select(url) else {
            return unreachable(reference, source);
        };
        let error = RegistryError::Proxy {
            registry: reference.registry().to_owned(),
            proxy: without_login(proxy),
            host: host_of(url),
            source,
        };
        Attempt {
            again: true,
            ..Attempt::last(error)
        }
    }

    fn untrusted(&self) -> String {
        let folder = self.folder.display();
        match self.certificates.root_files.as_slice() {
            [] => format!(
                "has a certificate that this node does not trust: put the one of its CA into {folder}/ca.crt, or name it \
                 as an insecure registry in the settings"
            ),
            files => format!(
                "has a certificate that is not accepted with {}",
                files.join(" and ")
            ),
        }
    }

    fn refused(&self) -> String {
        let folder = self.folder.display();
        match self.certificates.client_files.as_slice() {
            [] => format!("wants a client certificate: put it into {folder}, as client.cert and client.key"),
            files => format!("does not accept the client certificate {}", files.join(" or ")),
        }
    }
}

/// What a server sends that does not accept its client's certificate, or got none (RFC 8446, section 6.2).
fn is_about_certificates(alert: Alert) -> bool {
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

/// The fault of TLS behind an error. An `io::Error` is not the source of what it wraps, but holds it.
pub(super) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        let held = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match held {
            Some(held) => Some(held),
            None => error.source(),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn only_loopback_addresses_are_loopback() {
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
