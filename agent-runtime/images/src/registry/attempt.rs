//! Registry errors, their user-facing messages, and the retry policy.

use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use serde::Deserialize;

use super::auth::{Access, AuthContext};
use super::credential::Credential;
use super::origin::SourceError;
use super::transport::next_chunk;
use crate::image::{Digest, ImageEvent, Progress, Reference};

/// Maximum number of consecutive failures without progress before a request is abandoned.
const MAX_FAILURES: u32 = 5;

/// Backoff after the first failure. It doubles with each further one.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);

/// Maximum backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Maximum `Retry-After` that is honoured. A longer one fails the request, since a caller is waiting.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Maximum number of characters of a registry's error message to show.
const MAX_MESSAGE_CHARS: usize = 300;

/// Maximum number of bytes of an error response to read.
const MAX_BODY_BYTES: usize = 64 << 10;

/// An error from a registry request.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The connection failed, or broke too often.
    #[error(
        "registry {registry} cannot be reached; check its address. A remote registry without TLS must be \
         configured as an insecure registry"
    )]
    Unreachable {
        registry: String,
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// The connection through a proxy failed.
    #[error(
        "registry {registry} cannot be reached through the proxy {proxy}; to connect directly, add {host} to NO_PROXY in \
         the daemon's environment"
    )]
    Proxy {
        registry: String,
        proxy: String,
        host: String,
        #[source]
        source: std::io::Error,
    },
    /// The image does not exist.
    #[error("registry {registry} has no {name}")]
    NotFound { registry: String, name: String },
    /// Anonymous access was denied. The image may also not exist.
    #[error(
        "registry {registry} refuses {name}{message}: it does not exist, or needs a login (\"shoal login{server}\"; \
         for a service, then update it with --with-registry-auth)"
    )]
    Denied {
        registry: String,
        name: String,
        /// The argument for `shoal login`, with a leading space. Empty for Docker Hub.
        server: String,
        /// The registry's message in parentheses, or empty.
        message: String,
    },
    /// The credential is wrong or expired, or has no access to the image.
    #[error(
        "registry {registry} refuses {name} to user {user:?}{message}: the login is wrong or has expired, or has no \
         right to it; log in again (\"shoal login{server}\"; for a service, then update it with --with-registry-auth)"
    )]
    Login {
        registry: String,
        name: String,
        user: String,
        /// As in `Denied`.
        server: String,
        message: String,
    },
    /// The user, or an anonymous client, may not write to the repository.
    #[error(
        "registry {registry} does not allow {user} to push to {repository}{message}: log in as a user with write access \
         (\"shoal login{server}\")"
    )]
    PushDenied {
        registry: String,
        repository: String,
        /// `user "NAME"` or `anonymous users`.
        user: String,
        /// As in `Denied`.
        server: String,
        message: String,
    },
    /// The registry rejected the credential of a login attempt.
    #[error("registry {registry} does not accept this user name and password{message}")]
    WrongLogin { registry: String, message: String },
    /// Any other HTTP error status.
    #[error("registry {registry} answers {status} for {name}: {message}")]
    Status {
        registry: String,
        name: String,
        status: u16,
        message: String,
    },
    /// The manifest is too large.
    #[error("registry {registry} sends a manifest of more than {limit} bytes for {name}")]
    TooLarge {
        registry: String,
        name: String,
        limit: u64,
    },
    /// The response does not match the requested or the announced digest.
    #[error("registry {registry} sends {found} for {name}, expected {expected}")]
    WrongDigest {
        registry: String,
        name: String,
        expected: String,
        found: String,
    },
    /// The registry's behaviour is invalid or unsupported.
    #[error("registry {registry} cannot be used: {problem}")]
    Unusable { registry: String, problem: String },
    /// A certificate or key file configured for the registry is invalid.
    #[error("{file} cannot be used for registry {registry}: {problem}")]
    CertificateFile {
        registry: String,
        file: String,
        problem: String,
    },
    /// The node rejected the registry's certificate, or vice versa.
    #[error("registry {registry} {problem}")]
    Certificate {
        registry: String,
        /// The problem, the files used and the remedy.
        problem: String,
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// All mirrors failed, and then the registry did.
    #[error("{mirrors}; its registry was asked instead")]
    AfterMirrors {
        /// The error of each mirror.
        mirrors: String,
        #[source]
        source: Box<RegistryError>,
    },
    /// Fetching from another node failed.
    #[error(transparent)]
    Node(#[from] SourceError),
    /// The HTTP client could not be built.
    #[error("the registry client cannot be set up")]
    Setup(#[source] reqwest::Error),
    /// The TLS configuration could not be built.
    #[error("the registry client cannot be set up")]
    Tls(#[source] rustls::Error),
}

/// A failed request, and whether and when to retry it.
#[derive(Debug)]
pub(super) struct AttemptError {
    pub(super) error: RegistryError,
    pub(super) retryable: bool,
    /// The delay that the registry requested.
    pub(super) retry_after: Duration,
}

impl AttemptError {
    /// Returns whether another user might be admitted.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(
            self.error,
            RegistryError::Denied { .. }
                | RegistryError::Login { .. }
                | RegistryError::Status { status: 403, .. }
        )
    }

    /// Adds that the next login was refused as well.
    pub(super) fn also_refused(mut self, next: Option<&Credential>) -> Self {
        if let (RegistryError::Login { message, .. }, Some(next)) = (&mut self.error, next) {
            message.push_str(&format!(", and to the cluster's login, user {:?}", next.username));
        }
        self
    }

    /// Creates a failure that is not retried.
    pub(super) fn permanent(error: RegistryError) -> Self {
        Self {
            error,
            retryable: false,
            retry_after: Duration::ZERO,
        }
    }

    pub(super) fn unusable(reference: &Reference, problem: String) -> Self {
        Self::permanent(RegistryError::Unusable {
            registry: reference.registry().to_owned(),
            problem,
        })
    }
}

pub(super) fn unreachable(
    reference: &Reference,
    source: impl std::error::Error + Send + Sync + 'static,
) -> AttemptError {
    let error = RegistryError::Unreachable {
        registry: reference.registry().to_owned(),
        source: Arc::new(source),
    };
    AttemptError {
        retryable: true,
        ..AttemptError::permanent(error)
    }
}

/// An HTTP error response: its status, message and `Retry-After`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ErrorResponse {
    status: u16,
    message: String,
    retry_after: Duration,
}

impl ErrorResponse {
    /// Reads the status and headers, but not the message in the body.
    pub(super) fn from_headers(response: &reqwest::Response) -> Self {
        let after = response.headers().get(reqwest::header::RETRY_AFTER);
        let after = after.and_then(|value| value.to_str().ok());
        Self {
            status: response.status().as_u16(),
            message: String::new(),
            retry_after: after.map_or(Duration::ZERO, |text| {
                parse_retry_after(text, jiff::Timestamp::now())
            }),
        }
    }

    pub(super) async fn read(mut response: reqwest::Response) -> Self {
        let head = Self::from_headers(&response);
        let mut body = Vec::new();
        // If the body is truncated, use the part that arrived.
        while body.len() < MAX_BODY_BYTES
            && let Ok(Some(chunk)) = next_chunk(&mut response).await
        {
            body.extend_from_slice(&chunk);
        }
        Self {
            message: error_message(&body),
            ..head
        }
    }

    /// Adds the client certificate files to the message of a 400 response, which is how front-end web servers
    /// reject a missing or wrong certificate.
    pub(super) fn with_certificate_hint(mut self, client_files: &[String]) -> Self {
        if self.status == StatusCode::BAD_REQUEST.as_u16() && !client_files.is_empty() {
            let files = client_files.join(" or ");
            self.message = format!("{} (with the client certificate {files})", self.message);
        }
        self
    }

    /// Converts the response to an error about `name`, the requested object.
    pub(super) fn into_error(self, reference: &Reference, name: &str) -> AttemptError {
        let registry = reference.registry().to_owned();
        let name = name.to_owned();
        let retryable = self.status == StatusCode::TOO_MANY_REQUESTS.as_u16()
            || self.status == StatusCode::REQUEST_TIMEOUT.as_u16()
            || self.status >= 500;
        let error = match self.status {
            404 => RegistryError::NotFound { registry, name },
            status => {
                let mut message = self.message;
                if message.is_empty() {
                    message = "no reason given".to_owned();
                }
                if self.retry_after > Duration::ZERO {
                    message = format!("{message} (retry after {} s)", self.retry_after.as_secs());
                }
                RegistryError::Status {
                    registry,
                    name,
                    status,
                    message,
                }
            }
        };
        AttemptError {
            error,
            retryable,
            retry_after: self.retry_after,
        }
    }

    /// Returns the error for access that is denied to this user, or to an anonymous one.
    pub(super) fn denied(self, demand: &AuthContext<'_>, credential: Option<&Credential>) -> AttemptError {
        let reference = demand.reference;
        let registry = reference.registry().to_owned();
        let name = reference.familiar();
        let message = match self.message.as_str() {
            "" => String::new(),
            text => format!(" ({text})"),
        };
        if !demand.is_registry {
            let other = demand.url.origin().ascii_serialization();
            let problem = format!(
                "it refers to {other}, which demands authorization{message}; a login is sent only to the registry and its \
                 token server"
            );
            return AttemptError::unusable(reference, problem);
        }
        let server = match registry.as_str() {
            "docker.io" => String::new(),
            other => format!(" {other}"),
        };
        AttemptError::permanent(match credential {
            _ if demand.access == Access::Push => RegistryError::PushDenied {
                registry,
                repository: reference.repository().to_owned(),
                user: credential.map_or("anonymous users".to_owned(), |login| {
                    format!("user {:?}", login.username)
                }),
                server,
                message,
            },
            Some(credential) => RegistryError::Login {
                registry,
                name,
                user: credential.username.clone(),
                server,
                message,
            },
            None => RegistryError::Denied {
                registry,
                name,
                server,
                message,
            },
        })
    }
}

/// Parses `Retry-After`, which is seconds or a date (RFC 9110, section 10.2.3). An invalid value yields zero.
fn parse_retry_after(text: &str, now: jiff::Timestamp) -> Duration {
    if let Ok(seconds) = text.trim().parse() {
        return Duration::from_secs(seconds);
    }
    let time = jiff::fmt::rfc2822::parse(text.trim()).ok();
    let left = time.map(|time| time.timestamp().duration_since(now));
    left.and_then(|left| Duration::try_from(left).ok())
        .unwrap_or_default()
}

#[derive(Deserialize)]
struct ErrorBody {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

/// Extracts the message from an error body: the distribution spec's JSON errors, an HTML title, or the start
/// of plain text.
fn error_message(body: &[u8]) -> String {
    let text = match serde_json::from_slice::<ErrorBody>(body) {
        Ok(body) => {
            let messages = body.errors.into_iter().map(|error| {
                if error.message.is_empty() {
                    error.code
                } else {
                    error.message
                }
            });
            messages.collect::<Vec<_>>().join("; ")
        }
        // Proxies send HTML pages, of which the title is the useful part.
        Err(_) if body.trim_ascii_start().starts_with(b"<") => html_title(&String::from_utf8_lossy(body)),
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    };
    let shown: String = text
        .chars()
        .map(|char| if char.is_control() { ' ' } else { char })
        .collect();
    shown.trim().chars().take(MAX_MESSAGE_CHARS).collect()
}

fn html_title(page: &str) -> String {
    let titled = page
        .split_once("<title>")
        .and_then(|(_, rest)| rest.split_once("</title>"));
    titled.map(|(title, _)| title.to_owned()).unwrap_or_default()
}

/// Sleeps before the next retry, or returns the error if the request should not be retried.
pub(super) async fn backoff(
    attempt: AttemptError,
    failures: &mut u32,
    digest: Option<&Digest>,
    progress: &Progress,
) -> Result<(), RegistryError> {
    *failures += 1;
    if !attempt.retryable || *failures >= MAX_FAILURES || attempt.retry_after > MAX_RETRY_AFTER {
        return Err(attempt.error);
    }
    let event = ImageEvent::Retrying {
        digest: digest.cloned(),
        attempt: *failures,
        reason: attempt.error.to_string(),
    };
    progress.send(event);
    tracing::debug!(
        error = &attempt.error as &dyn std::error::Error,
        failures = *failures,
        "retrying a registry request"
    );
    let delay = MAX_BACKOFF.min(INITIAL_BACKOFF * 2_u32.pow(*failures - 1));
    tokio::time::sleep(delay.max(attempt.retry_after)).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_error_message() {
        for (body, expect) in [
            (&b""[..], ""),
            (b"upstream busy\n", "upstream busy"),
            (b"<html><body>502</body></html>", ""),
            (
                b"<html><head><title>400 No required SSL certificate was sent</title></head></html>",
                "400 No required SSL certificate was sent",
            ),
            (br#"{"errors":[]}"#, ""),
            (
                br#"{"errors":[{"code":"TOOMANYREQUESTS","message":"slow\u001b down"},{"code":"DENIED"}]}"#,
                "slow  down; DENIED",
            ),
        ] {
            assert_eq!(error_message(body), expect);
        }
    }

    #[test]
    fn parses_both_retry_after_forms() {
        let now: jiff::Timestamp = "2015-10-21T07:27:00Z".parse().expect("time");
        for (text, seconds) in [
            ("60", 60),
            ("Wed, 21 Oct 2015 07:28:30 GMT", 90),
            ("Wed, 21 Oct 2015 07:00:00 GMT", 0),
            ("soon", 0),
            ("-3", 0),
        ] {
            assert_eq!(
                parse_retry_after(text, now),
                Duration::from_secs(seconds),
                "{text}"
            );
        }
    }
}
