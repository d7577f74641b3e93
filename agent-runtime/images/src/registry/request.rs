//! Sends one request to a registry, handling redirects and authentication.
//!
//! The user's login, and tokens obtained with it, go to the registry only. Any other server, such as the
//! target of a redirect or an upload, is treated as if the user were anonymous.

use std::sync::Arc;

use reqwest::header::{self, HeaderValue};
use reqwest::{Method, Response, StatusCode, Url};
use tokio::sync::Notify;

use super::attempt::{AttemptError, ErrorResponse};
use super::auth::{Access, AuthContext, TokenCache};
use super::client::RegistryClient;
use super::connections::{Connection, HUB_HOST};
use super::transport::{
    DOWNLOAD_TIMEOUT, IDLE_TIMEOUT, MAX_REDIRECTS, UPLOAD_TIMEOUT, redirect_target, send_with_idle_timeout,
    shares_login,
};
use super::upload::Upload;
use crate::image::Reference;

/// Number of 401 responses allowed for one request: one from each server that it is redirected to.
const MAX_CHALLENGES: usize = 4;

/// A request for one object of a repository.
pub(super) struct RegistryRequest<'a> {
    pub(super) reference: &'a Reference,
    pub(super) method: Method,
    /// Path relative to `/v2/`.
    pub(super) path: String,
    /// A URL from an earlier response, used instead of the path.
    pub(super) url: Option<Url>,
    pub(super) access: Access,
    /// The object's name in errors.
    pub(super) name: String,
    pub(super) accept: &'a [&'a str],
    /// For a blob download, the offset of the first byte.
    pub(super) offset: Option<u64>,
    pub(super) upload: Option<Upload<'a>>,
}

impl<'a> RegistryRequest<'a> {
    /// Creates a `GET` with pull access.
    pub(super) fn get(reference: &'a Reference, path: String, name: String) -> Self {
        Self {
            reference,
            method: Method::GET,
            path,
            url: None,
            access: Access::Pull,
            name,
            accept: &["*/*"],
            offset: None,
            upload: None,
        }
    }
}

impl RegistryClient {
    /// Returns the successful response to a request.
    pub(super) async fn request(&self, request: &RegistryRequest<'_>) -> Result<Response, AttemptError> {
        // Boxed to keep the futures of all callers small.
        Box::pin(self.try_users(request)).await
    }

    /// Tries a pull with each login and then without one, since registries refuse even public images to an expired login.
    async fn try_users(&self, request: &RegistryRequest<'_>) -> Result<Response, AttemptError> {
        if request.access != Access::Pull {
            return self.follow(request, &self.tokens).await;
        }
        let mut refused = Vec::new();
        let mut first = None::<AttemptError>;
        for user in self.tokens.users() {
            match self.follow(request, user).await {
                Err(error) if error.is_refusal() => {
                    first = Some(match first {
                        Some(first) => first.also_refused(user.credential()),
                        None => error,
                    });
                    refused.push(user);
                }
                Err(error) if error.retryable => return Err(error),
                Err(error) => return Err(first.unwrap_or(error)),
                Ok(response) => {
                    for user in refused {
                        user.supersede();
                    }
                    return Ok(response);
                }
            }
        }
        match first {
            Some(error) => Err(error),
            None => self.follow(request, &self.tokens).await,
        }
    }

    async fn follow(
        &self,
        request: &RegistryRequest<'_>,
        user: &TokenCache,
    ) -> Result<Response, AttemptError> {
        let reference = request.reference;
        let (registry, registry_url) = self.locate(request).await?;
        let mut url = request.url.clone().unwrap_or_else(|| registry_url.clone());
        let mut authorized = Vec::new();
        for _ in 0..=MAX_REDIRECTS + MAX_CHALLENGES {
            let connection = if url.origin() == registry_url.origin() {
                registry.clone()
            } else {
                self.connections
                    .for_other_server(&url, &registry)
                    .await
                    .map_err(AttemptError::permanent)?
            };
            let is_registry = shares_login(&registry_url, &url);
            let tokens = if is_registry { user } else { &self.redirect_tokens };
            let authorization = tokens.header(&url, reference);
            let response = self.send(request, &connection, &url, authorization).await?;
            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            if let Some(target) = redirect_target(&request.method, &url, &response) {
                url = target;
                continue;
            }
            let context = AuthContext {
                reference,
                access: request.access,
                url: &url,
                is_registry,
            };
            if status == StatusCode::UNAUTHORIZED && !authorized.contains(&url.origin()) {
                authorized.push(url.origin());
                tokens
                    .obtain((&self.connections, &registry), &context, response)
                    .await?;
                continue;
            }
            let rejection = ErrorResponse::read(response).await;
            let may_not_push =
                status == StatusCode::FORBIDDEN && is_registry && request.access == Access::Push;
            if status == StatusCode::UNAUTHORIZED || may_not_push {
                return Err(rejection.denied(&context, tokens.credential()));
            }
            let rejection = rejection.with_certificate_hint(connection.client_files());
            return Err(rejection.into_error(reference, &request.name));
        }
        let problem = format!("it redirects more than {MAX_REDIRECTS} times");
        Err(AttemptError::unusable(reference, problem))
    }

    /// Returns the connection to the registry or mirror, and the URL of the request's path there.
    pub(super) async fn locate(
        &self,
        request: &RegistryRequest<'_>,
    ) -> Result<(Connection, Url), AttemptError> {
        let host = api_host(request.reference);
        let connection = self.connections.for_registry(host, self.mirror.is_some()).await;
        let connection = connection.map_err(AttemptError::permanent)?;
        let base = match &self.mirror {
            Some(mirror) => mirror.api_base(),
            None => format!("{}://{host}/v2", self.schemes.for_host(host, &connection).await),
        };
        let url = Url::parse(&format!("{base}/{}", request.path));
        let url = url.map_err(|error| AttemptError::unusable(request.reference, error.to_string()))?;
        Ok((connection, url))
    }

    async fn send(
        &self,
        request: &RegistryRequest<'_>,
        connection: &Connection,
        url: &Url,
        authorization: Option<HeaderValue>,
    ) -> Result<Response, AttemptError> {
        let mut builder = connection.http.request(request.method.clone(), url.clone());
        for accepted in request.accept {
            builder = builder.header(header::ACCEPT, *accepted);
        }
        if let Some(offset @ 1..) = request.offset {
            builder = builder.header(header::RANGE, format!("bytes={offset}-"));
        }
        if let Some(authorization) = authorization {
            builder = builder.header(header::AUTHORIZATION, authorization);
        }
        let activity = Arc::new(Notify::new());
        let (builder, timeout) = match &request.upload {
            Some(upload) => (upload.attach(builder, &activity), UPLOAD_TIMEOUT),
            // Blob downloads get a long timeout, except from mirrors, where the registry is a fallback.
            None if request.offset.is_some() && self.mirror.is_none() => (builder, DOWNLOAD_TIMEOUT),
            None => (builder, IDLE_TIMEOUT),
        };
        let sent = send_with_idle_timeout(builder, timeout, &activity).await;
        let is_understood = |response: &Response| !matches!(response.status().as_u16(), 400 | 500..);
        if !sent.as_ref().is_ok_and(is_understood) {
            self.schemes.forget(api_host(request.reference));
        }
        sent.map_err(|source| connection.request_error(request.reference, url, source))
    }
}

/// Returns the host of a reference's registry.
fn api_host(reference: &Reference) -> &str {
    match reference.registry() {
        "docker.io" => HUB_HOST,
        other => other,
    }
}
