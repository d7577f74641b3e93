//! Registry mirrors. As in Docker, they are tried first and anonymously, with the registry as the fallback.
//!
//! An unreachable mirror is skipped for a while. A mirror that lacks an image is not asked for its layers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;

use super::attempt::{AttemptError, RegistryError};
use super::auth::TokenCache;
use super::client::RegistryClient;
use super::origin::BlobBytes;
use super::settings::Mirror;
use crate::error_chain;
use crate::image::{Digest, ImageEvent, Progress, Reference};

/// How long a mirror is skipped after it was unreachable or lacked an image. Short, because the registry
/// itself may be unreachable.
const SKIP_PERIOD: Duration = Duration::from_secs(20);

/// Maximum number of remembered failures. All are cleared when the limit is reached.
const MAX_FAILURES: usize = 1000;

/// A mirror's URL and the repository for which it failed, or `None` if it was unreachable.
type FailureKey = (String, Option<String>);

/// The configured mirrors and their recent failures. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Mirrors {
    all: Arc<[Mirror]>,
    failed: Arc<Mutex<HashMap<FailureKey, Instant>>>,
    /// Anonymous tokens for the mirrors. A registry's credential is never sent to them.
    pub(super) tokens: TokenCache,
}

/// The errors of the mirrors that were tried.
#[derive(Default)]
pub(super) struct MirrorFailures(Vec<String>);

impl MirrorFailures {
    /// Combines the mirrors' errors with the registry's own.
    pub(super) fn with_registry_error(self, error: RegistryError) -> RegistryError {
        if self.0.is_empty() {
            return error;
        }
        RegistryError::AfterMirrors {
            mirrors: self.0.join("; "),
            source: Box::new(error),
        }
    }
}

impl Mirrors {
    pub(super) fn new(all: &[Mirror]) -> Self {
        Self {
            all: all.into(),
            ..Self::default()
        }
    }

    fn failed(&self) -> MutexGuard<'_, HashMap<FailureKey, Instant>> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_skipped(&self, mirror: &Mirror, repository: Option<&str>) -> bool {
        let key = (mirror.url.clone(), repository.map(str::to_owned));
        let failed = self.failed().get(&key).copied();
        failed.is_some_and(|since| since.elapsed() < SKIP_PERIOD)
    }

    fn skip(&self, mirror: &Mirror, repository: Option<&str>) {
        let mut failed = self.failed();
        if failed.len() >= MAX_FAILURES {
            failed.clear();
        }
        let key = (mirror.url.clone(), repository.map(str::to_owned));
        failed.insert(key, Instant::now());
    }

    /// Wraps a blob stream so that the mirror is skipped if the stream breaks.
    fn skip_on_error(self, mirror: Mirror, bytes: BlobBytes) -> BlobBytes {
        let watched = bytes.inspect(move |chunk| {
            if let Err(error) = chunk {
                tracing::warn!(mirror = mirror.url, %error, "a mirror's connection broke");
                self.skip(&mirror, None);
            }
        });
        watched.boxed()
    }

    fn clear_failure(&self, mirror: &Mirror, repository: &str) {
        let key = (mirror.url.clone(), Some(repository.to_owned()));
        self.failed().remove(&key);
    }
}

impl RegistryClient {
    /// Runs `request` against each mirror and returns the first success, or all failures.
    pub(super) async fn try_mirrors<T>(
        &self,
        reference: &Reference,
        progress: &Progress,
        request: for<'a> fn(&'a Self, &'a Reference) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, MirrorFailures> {
        let mut failures = MirrorFailures::default();
        for mirror in self.mirrors_for(reference) {
            if self.mirrors.is_skipped(mirror, None) {
                failures
                    .0
                    .push(format!("mirror {} was unreachable a moment ago", mirror.url));
                continue;
            }
            match request(&self.for_mirror(mirror), &reference.with_registry(&mirror.host)).await {
                Ok(response) => {
                    self.mirrors.clear_failure(mirror, reference.repository());
                    return Ok(response);
                }
                Err(attempt) => {
                    let reason = self.record_failure(mirror, reference, &attempt.error);
                    progress.send(ImageEvent::Waiting {
                        reason: format!("{reason}; trying the next mirror or the registry"),
                    });
                    failures.0.push(reason);
                }
            }
        }
        Err(failures)
    }

    /// Streams a blob from the first mirror that is not being skipped. If the stream breaks, the rest comes
    /// from another source.
    pub(super) async fn blob_from_mirrors(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Option<(u64, BlobBytes)> {
        for mirror in self.mirrors_for(reference) {
            let repository = reference.repository();
            if [None, Some(repository)]
                .into_iter()
                .any(|key| self.mirrors.is_skipped(mirror, key))
            {
                continue;
            }
            let at_mirror = reference.with_registry(&mirror.host);
            match self.for_mirror(mirror).try_blob(&at_mirror, digest, offset).await {
                Ok((start, bytes)) => {
                    return Some((start, self.mirrors.clone().skip_on_error(mirror.clone(), bytes)));
                }
                Err(attempt) => drop(self.record_failure(mirror, reference, &attempt.error)),
            }
        }
        None
    }

    fn mirrors_for(&self, reference: &Reference) -> impl Iterator<Item = &Mirror> {
        // A mirror has no mirrors of its own.
        let all = if self.mirror.is_some() {
            &[]
        } else {
            &*self.mirrors.all
        };
        all.iter()
            .filter(|mirror| mirror.registry == reference.registry())
    }

    /// Records and logs a mirror's failure, and returns its description.
    fn record_failure(&self, mirror: &Mirror, reference: &Reference, error: &RegistryError) -> String {
        let is_about_image = matches!(
            error,
            RegistryError::NotFound { .. }
                | RegistryError::Denied { .. }
                | RegistryError::Status {
                    status: 400..=428,
                    ..
                }
        );
        // A certificate error does not mark the whole mirror as unreachable. It works as soon as the files
        // are fixed, so the next pull must try it again.
        let is_about_certificates = matches!(
            error,
            RegistryError::Certificate { .. } | RegistryError::CertificateFile { .. }
        );
        let key = (is_about_image || is_about_certificates).then(|| reference.repository());
        self.mirrors.skip(mirror, key);
        let reason = format!(
            "mirror {} did not give {}: {}",
            mirror.url,
            reference.familiar(),
            error_chain(error)
        );
        if is_about_image {
            tracing::info!(reason, "falling back to another mirror or the registry");
        } else {
            tracing::warn!(reason, "falling back to another mirror or the registry");
        }
        reason
    }
}
