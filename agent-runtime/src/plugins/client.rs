//! The transport of Docker's plugin protocol: one HTTP `POST` with JSON per call, bounded in time and size.
//!
//! A call is never repeated, because most plugins' calls are not idempotent.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use reqwest::{Client, StatusCode, header, redirect};
use rustix::fs::{Mode, OFlags};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_images::image::{blocking, go_json, tls_config};

use super::PluginError;
use super::discovery::{Address, TlsSettings};

const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// Maximum size of a response. The largest one lists all volumes, at a few hundred bytes each.
pub(super) const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Maximum number of characters of a plugin's text in an error.
const MAX_MESSAGE_CHARS: usize = 500;

/// One call to a plugin.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) plugin: &'a str,
    /// Such as `VolumeDriver.Mount`.
    pub(super) method: &'static str,
    pub(super) timeout: Duration,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorResponse {
    err: String,
}

impl Call<'_> {
    pub(super) async fn send<T: DeserializeOwned>(
        self,
        to: &Address,
        body: &Value,
    ) -> Result<T, PluginError> {
        let response = tokio::time::timeout(self.timeout, self.exchange(to, body)).await;
        let (status, bytes) = response.map_err(|_elapsed| PluginError::TimedOut {
            plugin: self.plugin.to_owned(),
            call: self.method,
            seconds: self.timeout.as_secs(),
        })??;
        self.decode(status, &bytes)
    }

    pub(super) fn malformed(self, problem: &str) -> PluginError {
        PluginError::Malformed {
            plugin: self.plugin.to_owned(),
            call: self.method,
            problem: printable(problem),
        }
    }

    /// Decodes a response. A plugin reports an error with a status other than 200, in `Err`, or both.
    pub(super) fn decode<T: DeserializeOwned>(
        self,
        status: StatusCode,
        bytes: &[u8],
    ) -> Result<T, PluginError> {
        // Like Docker, ignore anything after the first value.
        let first = serde_json::Deserializer::from_slice(bytes)
            .into_iter::<Value>()
            .next();
        let value = first.and_then(Result::ok);
        let reported = value.clone().map(go_json::from_value::<ErrorResponse>);
        let text = || String::from_utf8_lossy(bytes);
        let message = match (reported, value) {
            (Some(Ok(reported)), _) if !reported.err.is_empty() => reported.err,
            _ if status != StatusCode::OK => format!("{status}: {}", text()),
            (Some(Ok(_)), Some(value)) => {
                return go_json::from_value(value).map_err(|error| self.malformed(&error.to_string()));
            }
            _ => return Err(self.malformed(&format!("expected a JSON object, found \"{}\"", text()))),
        };
        Err(PluginError::Rejected {
            plugin: self.plugin.to_owned(),
            call: self.method,
            message: printable(&message),
        })
    }

    async fn exchange(self, to: &Address, body: &Value) -> Result<(StatusCode, Vec<u8>), PluginError> {
        let (address, origin) = match to {
            Address::Unix(path) | Address::Managed(path, _) => (path.display().to_string(), "http://plugin"),
            Address::Tcp(origin, _) => (origin.clone(), origin.as_str()),
        };
        let unreachable = |reason: String| PluginError::Unreachable {
            plugin: self.plugin.to_owned(),
            address: address.clone(),
            reason,
        };
        let target = to.clone();
        let client = blocking(move || http_client(&target)).await;
        let client = client.unwrap_or_else(|| Err("the daemon is stopping".to_owned()));
        let (client, _socket) = client.map_err(unreachable)?;
        let request = client
            .post(format!("{origin}/{}", self.method))
            .header(header::ACCEPT, MEDIA_TYPE)
            .header(header::CONTENT_TYPE, MEDIA_TYPE)
            .body(body.to_string());
        let failed = |error: reqwest::Error| unreachable(root_cause(&error));
        let mut response = request.send().await.map_err(failed)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if bytes.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(self.malformed(&format!("it is larger than {} MiB", MAX_RESPONSE_BYTES >> 20)));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok((response.status(), bytes))
    }
}

/// Returns a client for the address, and a descriptor that must stay open while the client is used.
fn http_client(address: &Address) -> Result<(Client, Option<OwnedFd>), String> {
    let tls = match address {
        Address::Tcp(origin, settings) if origin.starts_with("https:") => {
            let TlsSettings {
                ca_file,
                cert_file,
                key_file,
                insecure_skip_verify,
            } = settings;
            let identity = path_if_set(cert_file).map(|cert| (cert, Path::new(key_file)));
            tls_config(path_if_set(ca_file), identity, *insecure_skip_verify)
        }
        // `reqwest` needs a configuration even without TLS. This one loads no CA.
        Address::Tcp(..) | Address::Unix(_) | Address::Managed(..) => tls_config(None, None, true),
    };
    // Connect through a descriptor, because the path may be too long for a socket address. A container must
    // not redirect the connection with a symlink.
    let open = |path, flags| rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC | flags, Mode::empty());
    let socket = match address {
        Address::Unix(path) => Some(open(path, OFlags::empty())),
        Address::Managed(path, _) => Some(open(path, OFlags::NOFOLLOW)),
        Address::Tcp(..) => None,
    };
    let socket = socket.transpose().map_err(|errno| errno.to_string())?;
    let mut builder = Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .tls_backend_preconfigured(tls?);
    if let Some(socket) = &socket {
        builder = builder.unix_socket(format!("/proc/self/fd/{}", socket.as_raw_fd()));
    }
    Ok((builder.build().map_err(|error| root_cause(&error))?, socket))
}

fn path_if_set(path: &str) -> Option<&Path> {
    (!path.is_empty()).then(|| Path::new(path))
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// Shortens a plugin's text and replaces its control characters.
pub(super) fn printable(text: &str) -> String {
    let chars = text.trim().chars().take(MAX_MESSAGE_CHARS);
    chars.map(|c| if c.is_control() { ' ' } else { c }).collect()
}
