//! What a failed request to a registry means for a user, and whether and when it is tried again.
//!
//! Pure: the caller waits and tries again.

use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use serde::Deserialize;

use super::auth::{Access, Demand};
use super::credential::Credential;
use super::origin::SourceError;
use super::transport::next_chunk;
use crate::image::{Digest, ImageEvent, Progress, Reference};

/// Failures in a row, without a byte in between, after which a request is given up.
const MAX_FAILURES: u32 = 5;

/// The pause after the first failure; it doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(200);

/// The longest pause.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// A registry that wants to be left alone for longer is given up: somebody waits for the image.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Characters of a registry's explanation that are shown.
const MAX_MESSAGE_CHARS: usize = 300;

/// Bytes that are read of it.
const MAX_BODY_BYTES: usize = 64 << 10;

/// Why a registry did not answer as hoped.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// No connection, or it broke too often.
    #[error(
        "registry {registry} cannot be reached; if it speaks plain HTTP, name it as an insecure registry in the \
         settings"
    )]
    Unreachable {
        registry: String,
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// No connection through a proxy.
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
    /// There is no such image.
    #[error("registry {registry} has no {name}")]
    NotFound { registry: String, name: String },
    /// It needs a login, or does not want to tell whether it exists.
    #[error(
        "registry {registry} refuses {name}{message}: it does not exist, or needs a login (\"shoal login{server}\"; \
         for a service, then update it with --with-registry-auth)"
    )]
    Denied {
        registry: String,
        name: String,
        /// What to log in to, with a space before it; nothing for Docker Hub.
        server: String,
        /// The registry's explanation in brackets, if it gave one.
        message: String,
    },
    /// The login that was used is wrong, has expired, or has no right to the image.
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
    /// What a user wants to log in with is wrong.
    #[error("registry {registry} does not accept this user name and password{message}")]
    WrongLogin { registry: String, message: String },
    /// Another status.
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
    /// The answer contradicts itself or the question.
    #[error("registry {registry} sends {found} for {name}, expected {expected}")]
    WrongDigest {
        registry: String,
        name: String,
        expected: String,
        found: String,
    },
    /// It cannot be spoken to in the way it asks for.
    #[error("registry {registry} cannot be used: {problem}")]
    Unusable { registry: String, problem: String },
    /// A certificate or key that this node has for the registry is broken.
    #[error("{file} cannot be used for registry {registry}: {problem}")]
    CertificateFile {
        registry: String,
        file: String,
        problem: String,
    },
    /// The node or the registry does not accept the other's certificate.
    #[error("registry {registry} {problem}")]
    Certificate {
        registry: String,
        /// What is wrong, with the files that were used, and what to do.
        problem: String,
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// The registry failed after its mirrors.
    #[error("{mirrors}; its registry was asked instead")]
    AfterMirrors {
        /// What became of each mirror.
        mirrors: String,
        #[source]
        source: Box<RegistryError>,
    },
    /// Another node, asked instead of the registry, did not give it.
    #[error(transparent)]
    Node(#[from] SourceError),
    /// The client could not be made.
    #[error("the registry client cannot be set up")]
    Setup(#[source] reqwest::Error),
    /// Its certificates could not be used together.
    #[error("the registry client cannot be set up")]
    Tls(#[source] rustls::Error),
}

/// Why one attempt failed, and whether and when another may do better.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) error: RegistryError,
    pub(super) again: bool,
    /// How long the registry wants to be left alone.
    pub(super) after: Duration,
}

impl Attempt {
    /// One that will fail in the same way again.
    pub(super) fn last(error: RegistryError) -> Self {
        Self {
            error,
            again: false,
            after: Duration::ZERO,
        }
    }

    pub(super) fn unusable(reference: &Reference, problem: String) -> Self {
        Self::last(RegistryError::Unusable {
            registry: reference.registry().to_owned(),
            problem,
        })
    }
}

pub(super) fn unreachable(
    reference: &Reference,
    source: impl std::error::Error + Send + Sync + 'static,
) -> Attempt {
    let error = RegistryError::Unreachable {
        registry: reference.registry().to_owned(),
        source: Arc::new(source),
    };
    Attempt {
        again: true,
        ..Attempt::last(error)
    }
}

/// An answer that is none: its status, and how the registry explains it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Refusal {
    status: u16,
    message: String,
    after: Duration,
}

impl Refusal {
    /// Without the explanation, which is in the body.
    pub(super) fn of(response: &reqwest::Response) -> Self {
        let after = response.headers().get(reqwest::header::RETRY_AFTER);
        let after = after.and_then(|value| value.to_str().ok());
        Self {
            status: response.status().as_u16(),
            message: String::new(),
            after: after.map_or(Duration::ZERO, |text| retry_after(text, jiff::Timestamp::now())),
        }
    }

    pub(super) async fn read(mut response: reqwest::Response) -> Self {
        let refusal = Self::of(&response);
        let mut body = Vec::new();
        // A body that breaks off explains as much as has come.
        while body.len() < MAX_BODY_BYTES
            && let Ok(Some(chunk)) = next_chunk(&mut response).await
        {
            body.extend_from_slice(&chunk);
        }
        Self {
            message: explanation(&body),
            ..refusal
        }
    }

    /// Names the client certificates where a web server in front of the registry answers that one is missing or wrong.
    pub(super) fn about_certificates(mut self, client_files: &[String]) -> Self {
        if self.status == StatusCode::BAD_REQUEST.as_u16() && !client_files.is_empty() {
            let files = client_files.join(" or ");
            self.message = format!("{} (with the client certificate {files})", self.message);
        }
        self
    }

    /// What it means for `name`, which was asked for.
    pub(super) fn attempt(self, reference: &Reference, name: &str) -> Attempt {
        let (registry, name) = (reference.registry().to_owned(), name.to_owned());
        let again = self.status == StatusCode::TOO_MANY_REQUESTS.as_u16()
            || self.status == StatusCode::REQUEST_TIMEOUT.as_u16()
            || self.status >= 500;
        let error = match self.status {
            404 => RegistryError::NotFound { registry, name },
            status => {
                let mut message = self.message;
                if message.is_empty() {
                    message = "it does not say why".to_owned();
                }
                if self.after > Duration::ZERO {
                    message = format!("{message} (not to be asked again for {} s)", self.after.as_secs());
                }
                RegistryError::Status {
                    registry,
                    name,
                    status,
                    message,
                }
            }
        };
        Attempt {
            error,
            again,
            after: self.after,
        }
    }

    /// Returns the error for access that is denied to this user, or to an anonymous one.
    pub(super) fn denied(self, demand: &Demand<'_>, credential: Option<&Credential>) -> Attempt {
        let reference = demand.reference;
        let (registry, name) = (reference.registry().to_owned(), reference.familiar());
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
            return Attempt::unusable(reference, problem);
        }
        let server = match registry.as_str() {
            "docker.io" => String::new(),
            other => format!(" {other}"),
        };
        Attempt::last(match credential {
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

/// `Retry-After`: seconds, or a time (RFC 9110, section 10.2.3). Nonsense is nothing.
fn retry_after(text: &str, now: jiff::Timestamp) -> Duration {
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

/// The words of an answer's body: of the distribution specification's errors, else the beginning of a plain text.
fn explanation(body: &[u8]) -> String {
    let text = match serde_json::from_slice::<ErrorBody>(body) {
        Ok(body) => {
            let words = body
                .errors
                .into_iter()
                .map(|error| match error.message.is_empty() {
                    true => error.code,
                    false => error.message,
                });
            words.collect::<Vec<_>>().join("; ")
        }
        // Pages of proxies are for browsers; what they are called may say enough.
        Err(_) if body.trim_ascii_start().starts_with(b"<") => title(&String::from_utf8_lossy(body)),
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    };
    let shown: String = text
        .chars()
        .map(|char| if char.is_control() { ' ' } else { char })
        .collect();
    shown.trim().chars().take(MAX_MESSAGE_CHARS).collect()
}

fn title(page: &str) -> String {
    let titled = page
        .split_once("<title>")
        .and_then(|(_, rest)| rest.split_once("</title>"));
    titled.map(|(title, _)| title.to_owned()).unwrap_or_default()
}

/// Waits before the next attempt, or gives up with the error.
pub(super) async fn pause(
    attempt: Attempt,
    failures: &mut u32,
    digest: Option<&Digest>,
    progress: &Progress,
) -> Result<(), RegistryError> {
    *failures += 1;
    if !attempt.again || *failures >= MAX_FAILURES || attempt.after > MAX_RETRY_AFTER {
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
        "a request to a registry is tried again"
    );
    let pause = MAX_PAUSE.min(FIRST_PAUSE * 2_u32.pow(*failures - 1));
    tokio::time::sleep(pause.max(attempt.after)).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registrys_own_words_are_shown() {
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
            assert_eq!(explanation(body), expect);
        }
    }

    #[test]
    fn the_time_to_ask_again_is_read_in_both_forms() {
        let now: jiff::Timestamp = "2015-10-21T07:27:00Z".parse().expect("time");
        for (text, seconds) in [
            ("60", 60),
            ("Wed, 21 Oct 2015 07:28:30 GMT", 90),
            ("Wed, 21 Oct 2015 07:00:00 GMT", 0),
            ("soon", 0),
            ("-3", 0),
        ] {
            assert_eq!(retry_after(text, now), Duration::from_secs(seconds), "{text}");
        }
    }
}
