//! Handles a registry's authentication challenge (HTTP 401) and caches the resulting tokens.
//!
//! The user's credential is sent only to the image's registry and to the token server that this registry
//! names, never to a redirect target of either.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::header::HeaderValue;
use reqwest::{Method, Response, Url};
use serde::Deserialize;

use super::attempt::{AttemptError, ErrorResponse, unreachable};
use super::challenge::Challenge;
use super::connections::{Connection, Connections};
use super::credential::Credential;
use super::transport::{IDLE_TIMEOUT, MAX_REDIRECTS, read_body, redirect_target, send, shares_login};
use crate::image::Reference;

/// Default and minimum token lifetime, from Docker's token specification.
const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(60);

/// Longest time for which a token is cached. A server may state a lifetime that overflows the clock.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// A token is not used this close to its expiry, because it could expire in flight.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);

/// Maximum number of cached tokens. The cache is cleared when it is full.
const MAX_TOKENS: usize = 1000;

/// Maximum size of a token server's response.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// Key of the token cache: the server's origin and the repository.
type TokenKey = (String, String);

/// The rights that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// No repository access: the request only checks a login.
    Login,
    Pull,
    Push,
}

/// The request that received an authentication challenge.
pub(super) struct AuthContext<'a> {
    pub(super) reference: &'a Reference,
    pub(super) access: Access,
    /// The URL that returned 401.
    pub(super) url: &'a Url,
    /// Whether `url` belongs to the registry itself. False for a redirect target or a separate upload server.
    pub(super) is_registry: bool,
}

impl AuthContext<'_> {
    /// Returns the scopes to request, separated by spaces.
    ///
    /// A push always asks for `pull,push`, even for its first request, which is a read: some registries
    /// create a repository only when they issue a token for pushing.
    fn scopes(&self, challenged: Option<&str>) -> String {
        let pull = format!("repository:{}:pull", self.reference.repository());
        match (self.access, challenged) {
            (Access::Login, scopes) => scopes.unwrap_or_default().to_owned(),
            (Access::Pull, scopes) => scopes.map_or(pull, str::to_owned),
            (Access::Push, scopes) => {
                let push = format!("{pull},push");
                let others = scopes.unwrap_or_default().split_whitespace();
                let others = others.filter(|scope| *scope != pull && *scope != push);
                others.fold(push.clone(), |all, scope| format!("{all} {scope}"))
            }
        }
    }
}

/// The cached `Authorization` headers of one user, or of the anonymous client. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct TokenCache {
    credential: Option<Arc<Credential>>,
    /// The next user to try for a pull. Every chain ends with the anonymous client.
    fallback: Option<Arc<Self>>,
    /// Set once a later user has been admitted in this one's place, because repeated failures can lock an account.
    is_superseded: Arc<AtomicBool>,
    tokens: Arc<Mutex<HashMap<TokenKey, (HeaderValue, Instant)>>>,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl TokenCache {
    pub(super) fn with_credential(mut credential: Credential) -> Self {
        let fallback = credential
            .fallback
            .take()
            .map(|next| Self::with_credential(*next));
        Self {
            credential: Some(Arc::new(credential)),
            fallback: Some(Arc::new(fallback.unwrap_or_default())),
            ..Self::default()
        }
    }

    /// Returns the users to try for a pull, in order.
    pub(super) fn users(&self) -> impl Iterator<Item = &Self> {
        let chain = std::iter::successors(Some(self), |user| user.fallback.as_deref());
        chain.filter(|user| !user.is_superseded.load(Ordering::Relaxed))
    }

    pub(super) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::Relaxed);
    }

    /// Returns the cached `Authorization` header for `url`, if it is still valid.
    pub(super) fn header(&self, url: &Url, reference: &Reference) -> Option<HeaderValue> {
        let tokens = self.lock_tokens();
        let (header, until) = tokens.get(&token_key(url, reference))?;
        (Instant::now() < *until).then(|| header.clone())
    }

    /// Obtains and caches the `Authorization` header that the 401 `response` requires.
    pub(super) async fn obtain(
        &self,
        (connections, registry): (&Connections, &Connection),
        context: &AuthContext<'_>,
        response: Response,
    ) -> Result<(), AttemptError> {
        let credential = self.credential();
        let challenge = Challenge::from_headers(response.headers());
        let rejection = ErrorResponse::read(response).await;
        let denied = || rejection.clone().denied(context, credential);
        let (header, lifetime) = match challenge {
            None => return Err(denied()),
            Some(Challenge::Basic) => {
                let Some(credential) = credential.filter(|known| !known.password.is_empty()) else {
                    return Err(denied());
                };
                (basic(credential), Duration::from_secs(u64::from(u32::MAX)))
            }
            Some(Challenge::Bearer {
                realm,
                service,
                scope,
            }) => {
                let registry_token = credential.map(|known| &known.registry_token);
                match registry_token.filter(|token| !token.is_empty()) {
                    Some(token) => (format!("Bearer {token}"), DEFAULT_TOKEN_LIFETIME),
                    None => {
                        let request = TokenRequest {
                            context,
                            realm: &realm,
                            service: service.as_deref().unwrap_or_default(),
                            scope: &context.scopes(scope.as_deref()),
                            credential,
                        };
                        request.fetch_token(connections, registry).await?
                    }
                }
            }
        };
        let Ok(mut header) = HeaderValue::try_from(header) else {
            return Err(denied());
        };
        header.set_sensitive(true);
        let mut known = self.lock_tokens();
        if known.len() >= MAX_TOKENS {
            known.clear();
        }
        let until = Instant::now() + lifetime.saturating_sub(EXPIRY_MARGIN);
        known.insert(token_key(context.url, context.reference), (header, until));
        Ok(())
    }

    pub(super) fn credential(&self) -> Option<&Credential> {
        self.credential.as_deref()
    }

    /// Ignoring a poisoned lock is safe: each update is a single insertion or removal.
    fn lock_tokens(&self) -> MutexGuard<'_, HashMap<TokenKey, (HeaderValue, Instant)>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn token_key(url: &Url, reference: &Reference) -> TokenKey {
    (
        url.origin().ascii_serialization(),
        reference.repository().to_owned(),
    )
}

fn basic(credential: &Credential) -> String {
    use base64::Engine as _;
    let pair = format!("{}:{}", credential.username, credential.password);
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
}

/// One request to a token server (<https://distribution.github.io/distribution/spec/auth/token/>).
struct TokenRequest<'a> {
    context: &'a AuthContext<'a>,
    realm: &'a str,
    service: &'a str,
    scope: &'a str,
    credential: Option<&'a Credential>,
}

impl TokenRequest<'_> {
    /// Requests a token. Returns the `Authorization` header value and its lifetime.
    async fn fetch_token(
        &self,
        connections: &Connections,
        registry: &Connection,
    ) -> Result<(String, Duration), AttemptError> {
        let reference = self.context.reference;
        let unusable = |problem: String| AttemptError::unusable(reference, problem);
        let realm = Url::parse(self.realm)
            .map_err(|error| unusable(format!("the URL of its token server is invalid: {error}")))?;
        if self.credential.is_some() && self.context.url.scheme() == "https" && realm.scheme() != "https" {
            return Err(unusable(
                "its token server uses plain HTTP, over which no login is sent".to_owned(),
            ));
        }
        let response = self.send(connections, registry, &realm).await?;
        let status = response.status();
        if matches!(status.as_u16(), 400 | 401 | 403) {
            return Err(ErrorResponse::read(response)
                .await
                .denied(self.context, self.credential));
        }
        if !status.is_success() {
            return Err(ErrorResponse::read(response)
                .await
                .into_error(reference, "its token"));
        }
        let body = read_body(response, MAX_RESPONSE_BYTES).await;
        let too_large = || {
            unusable(format!(
                "its token server sends more than {MAX_RESPONSE_BYTES} bytes"
            ))
        };
        let bytes = body
            .map_err(|source| unreachable(reference, source))?
            .ok_or_else(too_large)?;
        let parsed: Option<TokenResponse> = serde_json::from_slice(&bytes).ok();
        // The response may contain a token, so errors must not quote it.
        let no_token = || unusable("its token server sends no token".to_owned());
        let parsed = parsed.ok_or_else(no_token)?;
        let present = |token: Option<String>| token.filter(|token| !token.is_empty());
        let token = present(parsed.token).or_else(|| present(parsed.access_token));
        let lifetime = parsed.expires_in.map(Duration::from_secs);
        let lifetime = lifetime
            .unwrap_or_default()
            .clamp(DEFAULT_TOKEN_LIFETIME, MAX_TOKEN_LIFETIME);
        Ok((format!("Bearer {}", token.ok_or_else(no_token)?), lifetime))
    }

    /// Sends the request and follows redirects. The login is sent to the token server itself (`realm`), never
    /// to another server that it redirects to.
    async fn send(
        &self,
        connections: &Connections,
        registry: &Connection,
        realm: &Url,
    ) -> Result<Response, AttemptError> {
        let reference = self.context.reference;
        let form = self.refresh_form(realm);
        let (method, mut url) = match form {
            Some(_) => (Method::POST, realm.clone()),
            None => (Method::GET, self.with_query(realm.clone())),
        };
        for _ in 0..=MAX_REDIRECTS {
            let connection = connections
                .for_other_server(&url, registry)
                .await
                .map_err(AttemptError::permanent)?;
            let request = connection.http.request(method.clone(), url.clone());
            let credential = if shares_login(realm, &url) {
                self.credential
            } else {
                None
            };
            let request = match (credential, &form) {
                (Some(_), Some(form)) => request
                    .header(reqwest::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                    .body(form.clone()),
                (Some(login), None) => request.basic_auth(&login.username, Some(&login.password)),
                (None, Some(_)) => {
                    let other = url.origin().ascii_serialization();
                    let problem = format!("its token server redirects to {other}, to which no login is sent");
                    return Err(AttemptError::unusable(reference, problem));
                }
                (None, None) => request,
            };
            let sent = send(request, IDLE_TIMEOUT).await;
            let response = sent.map_err(|source| connection.request_error(reference, &url, source))?;
            match redirect_target(&method, &url, &response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        let problem = format!("its token server redirects more than {MAX_REDIRECTS} times");
        Err(AttemptError::unusable(reference, problem))
    }

    /// Returns the OAuth 2 form for a login that has an identity token.
    fn refresh_form(&self, realm: &Url) -> Option<String> {
        let identity = Some(&self.credential?.identity_token).filter(|token| !token.is_empty())?;
        let mut form = realm.clone();
        form.query_pairs_mut()
            .clear()
            .append_pair("grant_type", "refresh_token")
            .append_pair("service", self.service)
            .append_pair("scope", self.scope)
            .append_pair("client_id", "shoal")
            .append_pair("refresh_token", identity);
        form.query().map(str::to_owned)
    }

    fn with_query(&self, mut realm: Url) -> Url {
        let scopes = self.scope.split_whitespace().map(|scope| ("scope", scope));
        let service = (!self.service.is_empty()).then_some(("service", self.service));
        let account = self.credential.map(|login| ("account", login.username.as_str()));
        realm
            .query_pairs_mut()
            .extend_pairs(scopes.chain(service).chain(account));
        realm
    }
}
