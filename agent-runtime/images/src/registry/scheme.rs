//! Selects HTTPS or plain HTTP for a registry.
//!
//! As in Docker, insecure and loopback registries are tried with HTTPS first and with plain HTTP second. The result is
//! cached. Every other registry gets HTTPS.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use reqwest::Client;

use super::connections::{Connection, tls_error};
use super::transport::{IDLE_TIMEOUT, send};

/// Time after which plain HTTP is tried while HTTPS is still pending: a firewall may drop packets for port 443, and a plain
/// server may never answer a TLS handshake.
const HTTPS_HEAD_START: Duration = Duration::from_secs(2);

/// The schemes of the insecure registries that were probed. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Schemes(Arc<Mutex<HashMap<String, &'static str>>>);

/// The result of a probe, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    NoResponse,
    /// A TLS alert or an error status, which may come from a proxy or another web site on the host.
    Error,
    Registry,
}

impl Schemes {
    /// Returns the scheme for `host[:port]`.
    pub(super) async fn for_host(&self, host: &str, connection: &Connection) -> &'static str {
        if !connection.is_insecure {
            return "https";
        }
        let cached = self.cache().get(host).copied();
        if let Some(scheme) = cached {
            return scheme;
        }
        let Some(scheme) = Box::pin(detect(&connection.http, host)).await else {
            return "http";
        };
        self.cache().insert(host.to_owned(), scheme);
        scheme
    }

    /// Removes a cached scheme after a failure, since another server may listen there by now.
    pub(super) fn forget(&self, host: &str) {
        self.cache().remove(host);
    }

    /// Ignoring a poisoned lock is safe: each update is one insertion or removal.
    fn cache(&self) -> MutexGuard<'_, HashMap<String, &'static str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Probes both schemes. Returns `None` if the host responds to neither.
async fn detect(http: &Client, host: &str) -> Option<&'static str> {
    let secure = probe(http, format!("https://{host}/v2/")).shared();
    if tokio::time::timeout(HTTPS_HEAD_START, secure.clone()).await == Ok(Probe::Registry) {
        return Some("https");
    }
    let plain = tokio::select! {
        biased;
        Probe::Registry = secure.clone() => return Some("https"),
        plain = probe(http, format!("http://{host}/v2/")) => plain,
    };
    if plain == Probe::Registry {
        return Some("http");
    }
    match secure.await {
        secure if plain > secure => Some("http"),
        Probe::NoResponse => None,
        Probe::Error | Probe::Registry => Some("https"),
    }
}

async fn probe(http: &Client, url: String) -> Probe {
    match send(http.get(url), IDLE_TIMEOUT).await {
        Ok(response) if matches!(response.status().as_u16(), 400 | 404 | 500..) => Probe::Error,
        Ok(_) => Probe::Registry,
        Err(error) if matches!(tls_error(&error), Some(rustls::Error::AlertReceived(_))) => Probe::Error,
        Err(_) => Probe::NoResponse,
    }
}
