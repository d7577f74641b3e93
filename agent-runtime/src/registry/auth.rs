//! Answers a registry's demand for authorization, and keeps what was granted while it is valid.
//!
//! Called by `request` when a request is refused with 401. The user's credential goes to the registry that the image
//! names and to the token server that this registry names, and to nobody whom either redirects to.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::header::HeaderValue;
use reqwest::{Method, Response, Url};
use serde::Deserialize;

use super::attempt::{Attempt, Refusal, unreachable};
use super::challenge::Challenge;
use super::connections::{Connection, Connections};
use super::credential::Credential;
use super::transport::{IDLE_TIMEOUT, MAX_REDIRECTS, read_body, redirect_target, send, shares_login};
use crate::image::Reference;

/// How long a token lives that does not say it (Docker's token specification).
const DEFAULT_LIFE: Duration = Duration::from_secs(60);

/// A token is not used in its last seconds: it would expire on the way.
const MARGIN: Duration = Duration::from_secs(5);

/// Tokens kept; all are forgotten when there are more.
const MAX_TOKENS: usize = 1000;

/// Bytes of a token server's answer.
const MAX_ANSWER_BYTES: u64 = 1 << 20;

/// Host and port of a server with its scheme, and the repository for which it granted something.
type Place = (String, String);

/// The rights that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// None: the request only checks a login.
    Login,
    Pull,
    Push,
}

/// A server's demand for authorization.
pub(super) struct Demand<'a> {
    pub(super) reference: &'a Reference,
    pub(super) access: Access,
    /// The URL that was refused.
    pub(super) url: &'a Url,
    /// False for a server that the registry redirected to or named for an upload.
    pub(super) is_registry: bool,
}

impl Demand<'_> {
    /// Returns the scopes to request, separated by spaces.
    ///
    /// A push asks for both rights from its first request on, though that is a read: some registries create a repository
    /// only when they issue a token for pushing.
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

/// What servers granted to one user, or to an anonymous one. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Grants {
    credential: Option<Arc<Credential>>,
    known: Arc<Mutex<HashMap<Place, (HeaderValue, Instant)>>>,
}

#[derive(Deserialize)]
struct TokenAnswer {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Grants {
    pub(super) fn of(credential: Credential) -> Self {
        Self {
            credential: Some(Arc::new(credential)),
            known: Arc::default(),
        }
    }

    /// The header for a server, if it granted one that is still valid.
    pub(super) fn header(&self, url: &Url, reference: &Reference) -> Option<HeaderValue> {
        let known = self.known();
        let (header, until) = known.get(&place(url, reference))?;
        (Instant::now() < *until).then(|| header.clone())
    }

    /// Obtains the header that a response 401 demands, in place of any earlier one.
    pub(super) async fn obtain(
        &self,
        (connections, registry): (&Connections, &Connection),
        demand: &Demand<'_>,
        refused: Response,
    ) -> Result<(), Attempt> {
        let credential = self.credential();
        let challenge = Challenge::of(refused.headers());
        let refusal = Refusal::read(refused).await;
        let denied = || refusal.clone().denied(demand, credential);
        let (header, life) = match challenge {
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
                    Some(token) => (format!("Bearer {token}"), DEFAULT_LIFE),
                    None => {
                        let request = TokenRequest {
                            demand,
                            realm: &realm,
                            service: service.as_deref().unwrap_or_default(),
                            scope: &demand.scopes(scope.as_deref()),
                            credential,
                        };
                        request.ask(connections, registry).await?
                    }
                }
            }
        };
        let Ok(mut header) = HeaderValue::try_from(header) else {
            return Err(denied());
        };
        header.set_sensitive(true);
        let mut known = self.known();
        if known.len() >= MAX_TOKENS {
            known.clear();
        }
        let until = Instant::now() + life.saturating_sub(MARGIN);
        known.insert(place(demand.url, demand.reference), (header, until));
        Ok(())
    }

    pub(super) fn credential(&self) -> Option<&Credential> {
        self.credential.as_deref()
    }

    /// Every change under the lock is one insertion or removal.
    fn known(&self) -> MutexGuard<'_, HashMap<Place, (HeaderValue, Instant)>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn place(url: &Url, reference: &Reference) -> Place {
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
    demand: &'a Demand<'a>,
    realm: &'a str,
    service: &'a str,
    scope: &'a str,
    credential: Option<&'a Credential>,
}

impl TokenRequest<'_> {
    /// The header for the token, and how long it lives.
    async fn ask(
        &self,
        connections: &Connections,
        registry: &Connection,
    ) -> Result<(String, Duration), Attempt> {
        let reference = self.demand.reference;
        let unusable = |problem: String| Attempt::unusable(reference, problem);
        let realm = Url::parse(self.realm)
            .map_err(|error| unusable(format!("the address of its token server is not usable: {error}")))?;
        if self.credential.is_some() && self.demand.url.scheme() == "https" && realm.scheme() != "https" {
            return Err(unusable(
                "its token server speaks plain HTTP, over which no login is sent".to_owned(),
            ));
        }
        let response = self.send(connections, registry, &realm).await?;
        let status = response.status();
        if matches!(status.as_u16(), 400 | 401 | 403) {
            return Err(Refusal::read(response).await.denied(self.demand, self.credential));
        }
        if !status.is_success() {
            return Err(Refusal::read(response).await.attempt(reference, "its token"));
        }
        let body = read_body(response, MAX_ANSWER_BYTES).await;
        let too_large = || {
            unusable(format!(
                "its token server sends more than {MAX_ANSWER_BYTES} bytes"
            ))
        };
        let bytes = body
            .map_err(|source| unreachable(reference, source))?
            .ok_or_else(too_large)?;
        let answer: Option<TokenAnswer> = serde_json::from_slice(&bytes).ok();
        // The answer may hold a token, so no error quotes it.
        let no_token = || unusable("its token server sends no token".to_owned());
        let answer = answer.ok_or_else(no_token)?;
        let present = |token: Option<String>| token.filter(|token| !token.is_empty());
        let token = present(answer.token).or_else(|| present(answer.access_token));
        let life = answer.expires_in.map(Duration::from_secs);
        let life = life.unwrap_or_default().max(DEFAULT_LIFE);
        Ok((format!("Bearer {}", token.ok_or_else(no_token)?), life))
    }

    /// Sends the request and follows redirects. The login is sent to the realm's server only.
    async fn send(
        &self,
        connections: &Connections,
        registry: &Connection,
        realm: &Url,
    ) -> Result<Response, Attempt> {
        let reference = self.demand.reference;
        let form = self.refresh_form(realm);
        let (method, mut url) = match form {
            Some(_) => (Method::POST, realm.clone()),
            None => (Method::GET, self.with_query(realm.clone())),
        };
        for _ in 0..=MAX_REDIRECTS {
            let connection = connections
                .to_other(&url, registry)
                .await
                .map_err(Attempt::last)?;
            let request = connection.http.request(method.clone(), url.clone());
            let request = match (self.credential.filter(|_| shares_login(realm, &url)), &form) {
                (Some(_), Some(form)) => request
                    .header(reqwest::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                    .body(form.clone()),
                (Some(login), None) => request.basic_auth(&login.username, Some(&login.password)),
                (None, Some(_)) => {
                    let other = url.origin().ascii_serialization();
                    let problem = format!("its token server redirects to {other}, to which no login is sent");
                    return Err(Attempt::unusable(reference, problem));
                }
                (None, None) => request,
            };
            let sent = send(request, IDLE_TIMEOUT).await;
            let response = sent.map_err(|source| connection.failed(reference, &url, source))?;
            match redirect_target(&method, &url, &response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        let problem = format!("its token server redirects more than {MAX_REDIRECTS} times");
        Err(Attempt::unusable(reference, problem))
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
        let service = Some(("service", self.service)).filter(|_| !self.service.is_empty());
        let account = self.credential.map(|login| ("account", login.username.as_str()));
        realm
            .query_pairs_mut()
            .extend_pairs(scopes.chain(service).chain(account));
        realm
    }
}
