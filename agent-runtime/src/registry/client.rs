//! Talking to registries: manifests and blobs by the distribution specification's requests.
//!
//! Requests that may succeed later are retried a few times, with growing pauses. Mirrors are asked first (`mirrors`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use reqwest::{Method, Response, StatusCode, Url};

use super::attempt::{Attempt, RegistryError, pause, unreachable};
use super::auth::{Access, Grants};
use super::connections::Connections;
use super::credential::Credential;
use super::mirrors::{MirrorFailures, Mirrors};
use super::origin::BlobBytes;
use super::request::Request;
use super::scheme::Schemes;
use super::settings::{Mirror, RegistrySettings};
use super::transport::{DOWNLOAD_TIMEOUT, MAX_REDIRECTS, next_chunk, read_body, redirect_target, send};
use crate::image::manifest::{DOCKER_INDEX, DOCKER_MANIFEST, MAX_DOCUMENT_BYTES, OCI_INDEX, OCI_MANIFEST};
use crate::image::{Digest, Progress, Reference};

/// Whoever resolves a reference waits for a busy registry no longer than this.
const MAX_RESOLVE_PAUSE: Duration = Duration::from_secs(5);

/// A manifest or index as the registry sent it.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) bytes: Vec<u8>,
    pub(super) digest: Digest,
}

/// A client for every registry. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Registry {
    pub(super) connections: Connections,
    pub(super) schemes: Schemes,
    pub(super) grants: Grants,
    /// Anonymous tokens for the servers that registries redirect to.
    pub(super) other_grants: Grants,
    pub(super) mirrors: Mirrors,
    /// Set where this client speaks to a mirror.
    pub(super) mirror: Option<Mirror>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Registry {
    pub(crate) fn new(settings: Arc<RegistrySettings>) -> Self {
        Self {
            mirrors: Mirrors::new(&settings.mirrors),
            connections: Connections::new(settings),
            schemes: Schemes::default(),
            grants: Grants::default(),
            other_grants: Grants::default(),
            mirror: None,
        }
    }

    pub(crate) fn settings(&self) -> &RegistrySettings {
        self.connections.settings()
    }

    /// Requests a file from a web server, with the proxies and signature algorithms that registries get.
    pub(crate) async fn get_file(&self, mut url: Url) -> io::Result<Response> {
        let http = self.connections.to_web().map_err(io::Error::other)?;
        for _ in 0..=MAX_REDIRECTS {
            let response = send(http.get(url.clone()), DOWNLOAD_TIMEOUT).await?;
            match redirect_target(&Method::GET, &url, &response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        Err(io::Error::other(format!("more than {MAX_REDIRECTS} redirects")))
    }

    /// The same client for a user who is logged in. Tokens of others are not used.
    pub(crate) fn with_credential(&self, credential: &Credential) -> Self {
        Self {
            grants: Grants::of(credential.clone()),
            ..self.clone()
        }
    }

    /// The same client as it speaks to a mirror.
    pub(super) fn of_mirror(&self, mirror: &Mirror) -> Self {
        Self {
            grants: self.mirrors.grants.clone(),
            mirror: Some(mirror.clone()),
            ..self.clone()
        }
    }

    /// Whether the registry takes the login that this client was made with.
    pub(crate) async fn check_login(&self, registry: &str) -> Result<(), RegistryError> {
        let named: Result<Reference, _> = format!("{registry}/login").parse();
        let reference = named.map_err(|_refused| RegistryError::Unusable {
            registry: registry.to_owned(),
            problem: "expected a host and perhaps a port, as in registry.example:5000".to_owned(),
        })?;
        let request = Request {
            access: Access::Login,
            ..Request::get(&reference, String::new(), "a login".to_owned())
        };
        let mut failures = 0;
        loop {
            let attempt = match self.request(&request).await {
                Ok(_) => return Ok(()),
                Err(attempt) if attempt.after > MAX_RESOLVE_PAUSE => return Err(attempt.error),
                Err(attempt) => attempt,
            };
            if let RegistryError::Login {
                registry, message, ..
            } = attempt.error
            {
                return Err(RegistryError::WrongLogin { registry, message });
            }
            pause(attempt, &mut failures, None, &Progress::none()).await?;
        }
    }

    /// The digest that a mirror or the registry has for a reference.
    pub(crate) async fn resolve(&self, reference: &Reference) -> Result<Digest, RegistryError> {
        let of_mirrors = match self.resolve_at_mirrors(reference).await {
            Ok(digest) => return Ok(digest),
            Err(failures) => failures,
        };
        let (progress, mut failures) = (Progress::none(), 0);
        loop {
            let attempt = match self.try_resolve(reference).await {
                Ok(digest) => return Ok(digest),
                Err(attempt) => attempt,
            };
            let given_up = match attempt.after > MAX_RESOLVE_PAUSE {
                true => Err(attempt.error),
                false => pause(attempt, &mut failures, None, &progress).await,
            };
            if let Err(error) = given_up {
                return Err(of_mirrors.before(error));
            }
        }
    }

    /// The same in one attempt each, for who has another answer.
    pub(crate) async fn resolve_once(&self, reference: &Reference) -> Result<Digest, RegistryError> {
        let of_mirrors = match self.resolve_at_mirrors(reference).await {
            Ok(digest) => return Ok(digest),
            Err(failures) => failures,
        };
        let asked = self.try_resolve(reference).await;
        asked.map_err(|attempt| of_mirrors.before(attempt.error))
    }

    async fn resolve_at_mirrors(&self, reference: &Reference) -> Result<Digest, MirrorFailures> {
        self.manifest_of_mirrors(reference, &Progress::none(), |mirror, name| {
            mirror.try_resolve(name).boxed()
        })
        .await
    }

    /// A manifest or index, verified against its digest.
    pub(super) async fn manifest(
        &self,
        reference: &Reference,
        progress: &Progress,
    ) -> Result<Fetched, RegistryError> {
        let asked = self.manifest_of_mirrors(reference, progress, |mirror, name| {
            mirror.try_manifest(name).boxed()
        });
        let of_mirrors = match asked.await {
            Ok(fetched) => return Ok(fetched),
            Err(failures) => failures,
        };
        let mut failures = 0;
        loop {
            let attempt = match self.try_manifest(reference).await {
                Ok(fetched) => return Ok(fetched),
                Err(attempt) => attempt,
            };
            if let Err(error) = pause(attempt, &mut failures, None, progress).await {
                return Err(of_mirrors.before(error));
            }
        }
    }

    /// A blob from an offset on; the offset at which the stream really begins comes with it.
    pub(super) async fn blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, BlobBytes), Attempt> {
        match self.blob_of_mirrors(reference, digest, offset).await {
            Some(opened) => Ok(opened),
            None => self.try_blob(reference, digest, offset).await,
        }
    }

    /// The same, of the server alone that this client speaks to.
    pub(super) async fn try_blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, BlobBytes), Attempt> {
        let path = format!("{}/blobs/{digest}", reference.repository());
        let request = Request {
            offset: Some(offset),
            ..Request::get(reference, path, digest.to_string())
        };
        let response = self.request(&request).await?;
        let begins = match response.status() {
            StatusCode::PARTIAL_CONTENT => offset,
            _ => 0,
        };
        let pieces = futures::stream::try_unfold(response, |mut response| async move {
            let piece = next_chunk(&mut response).await?;
            Ok(piece.map(|piece| (piece, response)))
        });
        Ok((begins, pieces.boxed()))
    }

    async fn try_resolve(&self, reference: &Reference) -> Result<Digest, Attempt> {
        let asked = self.request(&manifest_request(Method::HEAD, reference)).await;
        match asked.ok().as_ref().and_then(header_digest) {
            Some(digest) => Ok(digest),
            // Neither HEAD nor the header is supported by all, and only GET is refused with an explanation.
            None => Ok(self.try_manifest(reference).await?.digest),
        }
    }

    async fn try_manifest(&self, reference: &Reference) -> Result<Fetched, Attempt> {
        let response = self.request(&manifest_request(Method::GET, reference)).await?;
        let (registry, name) = (reference.registry().to_owned(), reference.familiar());
        let limit = MAX_DOCUMENT_BYTES;
        let too_large = || {
            Attempt::last(RegistryError::TooLarge {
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
                let (expected, found) = (expected.to_string(), digest.to_string());
                Err(Attempt::last(RegistryError::WrongDigest {
                    registry,
                    name,
                    expected,
                    found,
                }))
            }
            _ => Ok(Fetched { bytes, digest }),
        }
    }
}

fn manifest_request(method: Method, reference: &Reference) -> Request<'_> {
    let target = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => digest.to_string(),
        (None, tag) => tag.unwrap_or("latest").to_owned(),
    };
    let path = format!("{}/manifests/{target}", reference.repository());
    Request {
        method,
        accept: &[OCI_INDEX, OCI_MANIFEST, DOCKER_INDEX, DOCKER_MANIFEST],
        ..Request::get(reference, path, reference.familiar())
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
