//! Fetches manifests and blobs from registries, following the OCI distribution specification.
//!
//! Transient failures are retried with exponential backoff. Mirrors are tried first (see `mirrors`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use reqwest::{Method, Response, StatusCode, Url};

use super::attempt::{AttemptError, RegistryError, backoff, unreachable};
use super::auth::{Access, TokenCache};
use super::connections::Connections;
use super::credential::Credential;
use super::mirrors::{MirrorFailures, Mirrors};
use super::origin::BlobBytes;
use super::request::RegistryRequest;
use super::scheme::Schemes;
use super::settings::{Mirror, RegistrySettings};
use super::transport::{DOWNLOAD_TIMEOUT, MAX_REDIRECTS, next_chunk, read_body, redirect_target, send};
use crate::image::manifest::{DOCKER_INDEX, DOCKER_MANIFEST, MAX_DOCUMENT_BYTES, OCI_INDEX, OCI_MANIFEST};
use crate::image::{Digest, Progress, Reference};

/// Maximum `Retry-After` that is honoured when resolving a reference or checking a login.
const MAX_RESOLVE_RETRY_AFTER: Duration = Duration::from_secs(5);

/// A raw manifest or index with its digest.
#[derive(Debug)]
pub(crate) struct RawManifest {
    pub(super) bytes: Vec<u8>,
    pub(super) digest: Digest,
}

/// A client for any registry. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RegistryClient {
    pub(super) connections: Connections,
    pub(super) schemes: Schemes,
    pub(super) tokens: TokenCache,
    /// Anonymous tokens for the servers that registries redirect to.
    pub(super) redirect_tokens: TokenCache,
    pub(super) mirrors: Mirrors,
    /// The mirror that this client targets, if any.
    pub(super) mirror: Option<Mirror>,
}

impl std::fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegistryClient").finish_non_exhaustive()
    }
}

impl RegistryClient {
    pub(crate) fn new(settings: Arc<RegistrySettings>) -> Self {
        Self {
            mirrors: Mirrors::new(&settings.mirrors),
            connections: Connections::new(settings),
            schemes: Schemes::default(),
            tokens: TokenCache::default(),
            redirect_tokens: TokenCache::default(),
            mirror: None,
        }
    }

    pub(crate) fn settings(&self) -> &RegistrySettings {
        self.connections.settings()
    }

    /// Requests a file from a web server, with the same proxies and signature algorithms as for registries.
    pub(crate) async fn get_file(&self, mut url: Url) -> io::Result<Response> {
        let http = self.connections.web_client().map_err(io::Error::other)?;
        for _ in 0..=MAX_REDIRECTS {
            let response = send(http.get(url.clone()), DOWNLOAD_TIMEOUT).await?;
            match redirect_target(&Method::GET, &url, &response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        Err(io::Error::other(format!("more than {MAX_REDIRECTS} redirects")))
    }

    /// Returns a client that uses `credential`, with its own token cache.
    pub(crate) fn with_credential(&self, credential: &Credential) -> Self {
        Self {
            tokens: TokenCache::with_credential(credential.clone()),
            ..self.clone()
        }
    }

    /// Returns an anonymous client that targets `mirror`.
    pub(super) fn for_mirror(&self, mirror: &Mirror) -> Self {
        Self {
            tokens: self.mirrors.tokens.clone(),
            mirror: Some(mirror.clone()),
            ..self.clone()
        }
    }

    /// Checks that `registry` accepts this client's credential.
    pub(crate) async fn check_login(&self, registry: &str) -> Result<(), RegistryError> {
        let parsed: Result<Reference, _> = format!("{registry}/login").parse();
        let reference = parsed.map_err(|_invalid| RegistryError::Unusable {
            registry: registry.to_owned(),
            problem: "expected a host and an optional port, as in registry.example:5000".to_owned(),
        })?;
        let request = RegistryRequest {
            access: Access::Login,
            ..RegistryRequest::get(&reference, String::new(), "a login".to_owned())
        };
        let mut failures = 0;
        loop {
            let attempt = match self.request(&request).await {
                Ok(_) => return Ok(()),
                Err(attempt) if attempt.retry_after > MAX_RESOLVE_RETRY_AFTER => return Err(attempt.error),
                Err(attempt) => attempt,
            };
            if let RegistryError::Login {
                registry, message, ..
            } = attempt.error
            {
                return Err(RegistryError::WrongLogin { registry, message });
            }
            backoff(attempt, &mut failures, None, &Progress::none()).await?;
        }
    }

    /// Resolves a reference to a digest at a mirror or the registry.
    pub(crate) async fn resolve(&self, reference: &Reference) -> Result<Digest, RegistryError> {
        let mirror_failures = match self.resolve_at_mirrors(reference).await {
            Ok(digest) => return Ok(digest),
            Err(failures) => failures,
        };
        let progress = Progress::none();
        let mut failures = 0;
        loop {
            let attempt = match self.try_resolve(reference).await {
                Ok(digest) => return Ok(digest),
                Err(attempt) => attempt,
            };
            let retry = if attempt.retry_after > MAX_RESOLVE_RETRY_AFTER {
                Err(attempt.error)
            } else {
                backoff(attempt, &mut failures, None, &progress).await
            };
            if let Err(error) = retry {
                return Err(mirror_failures.with_registry_error(error));
            }
        }
    }

    /// Like `resolve`, without retries, for callers that have a fallback.
    pub(crate) async fn resolve_once(&self, reference: &Reference) -> Result<Digest, RegistryError> {
        let mirror_failures = match self.resolve_at_mirrors(reference).await {
            Ok(digest) => return Ok(digest),
            Err(failures) => failures,
        };
        let result = self.try_resolve(reference).await;
        result.map_err(|attempt| mirror_failures.with_registry_error(attempt.error))
    }

    async fn resolve_at_mirrors(&self, reference: &Reference) -> Result<Digest, MirrorFailures> {
        self.try_mirrors(reference, &Progress::none(), |mirror, name| {
            mirror.try_resolve(name).boxed()
        })
        .await
    }

    /// Fetches a manifest or index and verifies its digest.
    pub(super) async fn manifest(
        &self,
        reference: &Reference,
        progress: &Progress,
    ) -> Result<RawManifest, RegistryError> {
        let result = self.try_mirrors(reference, progress, |mirror, name| {
            mirror.try_manifest(name).boxed()
        });
        let mirror_failures = match result.await {
            Ok(fetched) => return Ok(fetched),
            Err(failures) => failures,
        };
        let mut failures = 0;
        loop {
            let attempt = match self.try_manifest(reference).await {
                Ok(fetched) => return Ok(fetched),
                Err(attempt) => attempt,
            };
            if let Err(error) = backoff(attempt, &mut failures, None, progress).await {
                return Err(mirror_failures.with_registry_error(error));
            }
        }
    }

    /// Streams a blob from `offset`. Also returns the actual start offset, which is 0 if the server ignores
    /// the range.
    pub(super) async fn blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, BlobBytes), AttemptError> {
        match self.blob_from_mirrors(reference, digest, offset).await {
            Some(opened) => Ok(opened),
            None => self.try_blob(reference, digest, offset).await,
        }
    }

    /// Like `blob`, without trying mirrors.
    pub(super) async fn try_blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, BlobBytes), AttemptError> {
        let path = format!("{}/blobs/{digest}", reference.repository());
        let request = RegistryRequest {
            offset: Some(offset),
            ..RegistryRequest::get(reference, path, digest.to_string())
        };
        let response = self.request(&request).await?;
        let start = match response.status() {
            StatusCode::PARTIAL_CONTENT => offset,
            _ => 0,
        };
        let chunks = futures::stream::try_unfold(response, |mut response| async move {
            let chunk = next_chunk(&mut response).await?;
            Ok(chunk.map(|chunk| (chunk, response)))
        });
        Ok((start, chunks.boxed()))
    }

    async fn try_resolve(&self, reference: &Reference) -> Result<Digest, AttemptError> {
        let result = self.request(&manifest_request(Method::HEAD, reference)).await;
        match result.ok().as_ref().and_then(header_digest) {
            Some(digest) => Ok(digest),
            // Fall back to GET: not all registries support HEAD or the digest header, and only a GET error
            // has a message.
            None => Ok(self.try_manifest(reference).await?.digest),
        }
    }

    async fn try_manifest(&self, reference: &Reference) -> Result<RawManifest, AttemptError> {
        let response = self.request(&manifest_request(Method::GET, reference)).await?;
        let registry = reference.registry().to_owned();
        let name = reference.familiar();
        let limit = MAX_DOCUMENT_BYTES;
        let too_large = || {
            AttemptError::permanent(RegistryError::TooLarge {
                registry: registry.clone(),
                name: name.clone(),
                limit,
            })
        };
        let expected = reference.digest().cloned().or_else(|| header_digest(&response));
        let body = read_body(response, limit).await;
        let bytes = body
            .map_err(|source| unreachable(reference, source))?
            .ok_or_else(too_large)?;
        let digest = Digest::of(&bytes);
        match expected {
            Some(expected) if expected != digest => {
                let expected = expected.to_string();
                let found = digest.to_string();
                Err(AttemptError::permanent(RegistryError::WrongDigest {
                    registry,
                    name,
                    expected,
                    found,
                }))
            }
            _ => Ok(RawManifest { bytes, digest }),
        }
    }
}

fn manifest_request(method: Method, reference: &Reference) -> RegistryRequest<'_> {
    let target = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => digest.to_string(),
        (None, tag) => tag.unwrap_or("latest").to_owned(),
    };
    let path = format!("{}/manifests/{target}", reference.repository());
    RegistryRequest {
        method,
        accept: &[OCI_INDEX, OCI_MANIFEST, DOCKER_INDEX, DOCKER_MANIFEST],
        ..RegistryRequest::get(reference, path, reference.familiar())
    }
}

fn header_digest(response: &Response) -> Option<Digest> {
    response
        .headers()
        .get("docker-content-digest")?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
