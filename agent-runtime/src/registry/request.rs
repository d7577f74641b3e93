//! One request to a registry, with its redirects and authorization.
//!
//! The user's login, and tokens obtained with it, go to the registry only. Any other server, such as the target of a
//! redirect or an upload, is treated as if the user were anonymous.

use std::sync::Arc;

use reqwest::header::{self, HeaderValue};
use reqwest::{Method, Response, StatusCode, Url};
use tokio::sync::Notify;

use super::attempt::{Attempt, Refusal};
use super::auth::{Access, Demand};
use super::client::Registry;
use super::connections::{Connection, HUB_HOST};
use super::transport::{
    DOWNLOAD_TIMEOUT, IDLE_TIMEOUT, MAX_REDIRECTS, UPLOAD_TIMEOUT, redirect_target, send_watched,
    shares_login,
};
use super::upload::Upload;
use crate::image::Reference;

/// Allowance for responses 401 to one request: one from each server that it is redirected to.
const MAX_DEMANDS: usize = 4;

/// A request for one object of a repository.
pub(super) struct Request<'a> {
    pub(super) reference: &'a Reference,
    pub(super) method: Method,
    /// Below `/v2/`.
    pub(super) path: String,
    /// A URL from an earlier response, used instead of the path.
    pub(super) url: Option<Url>,
    pub(super) access: Access,
    /// The object's name in errors.
    pub(super) name: String,
    pub(super) accept: &'a [&'a str],
    /// For the download of a blob, the first byte to send.
    pub(super) offset: Option<u64>,
    pub(super) upload: Option<Upload<'a>>,
}

impl<'a> Request<'a> {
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

impl Registry {
    /// Returns the successful response to a request.
    pub(super) async fn request(&self, request: &Request<'_>) -> Result<Response, Attempt> {
        // Boxed to keep the futures of all callers small.
        Box::pin(self.follow(request)).await
    }

    async fn follow(&self, request: &Request<'_>) -> Result<Response, Attempt> {
        let reference = request.reference;
        let (registry, own) = self.locate(request).await?;
        let mut url = request.url.clone().unwrap_or_else(|| own.clone());
        let mut authorized = Vec::new();
        for _ in 0..=MAX_REDIRECTS + MAX_DEMANDS {
            let connection = match url.origin() == own.origin() {
                true => registry.clone(),
                false => self
                    .connections
                    .to_other(&url, &registry)
                    .await
                    .map_err(Attempt::last)?,
            };
            let is_registry = shares_login(&own, &url);
            let grants = if is_registry {
                &self.grants
            } else {
                &self.other_grants
            };
            let authorization = grants.header(&url, reference);
            let response = self.send(request, &connection, &url, authorization).await?;
            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            if let Some(target) = redirect_target(&request.method, &url, &response) {
                url = target;
                continue;
            }
            let demand = Demand {
                reference,
                access: request.access,
                url: &url,
                is_registry,
            };
            if status == StatusCode::UNAUTHORIZED && !authorized.contains(&url.origin()) {
                authorized.push(url.origin());
                grants
                    .obtain((&self.connections, &registry), &demand, response)
                    .await?;
                continue;
            }
            let refusal = Refusal::read(response).await;
            let may_not_push =
                status == StatusCode::FORBIDDEN && is_registry && request.access == Access::Push;
            if status == StatusCode::UNAUTHORIZED || may_not_push {
                return Err(refusal.denied(&demand, grants.credential()));
            }
            let refusal = refusal.about_certificates(connection.client_files());
            return Err(refusal.attempt(reference, &request.name));
        }
        let problem = format!("it redirects more than {MAX_REDIRECTS} times");
        Err(Attempt::unusable(reference, problem))
    }

    /// Returns the connection to the registry or mirror, and the URL of the request's path there.
    async fn locate(&self, request: &Request<'_>) -> Result<(Connection, Url), Attempt> {
        let host = host_of(request.reference);
        let connection = self.connections.to(host, self.mirror.is_some()).await;
        let connection = connection.map_err(Attempt::last)?;
        let base = match &self.mirror {
            Some(mirror) => mirror.repositories(),
            None => format!("{}://{host}/v2", self.schemes.of(host, &connection).await),
        };
        let url = Url::parse(&format!("{base}/{}", request.path));
        let url = url.map_err(|error| Attempt::unusable(request.reference, error.to_string()))?;
        Ok((connection, url))
    }

    async fn send(
        &self,
        request: &Request<'_>,
        connection: &Connection,
        url: &Url,
        authorization: Option<HeaderValue>,
    ) -> Result<Response, Attempt> {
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
            // The registry can stand in for a slow mirror.
            None if request.offset.is_some() && self.mirror.is_none() => (builder, DOWNLOAD_TIMEOUT),
            None => (builder, IDLE_TIMEOUT),
        };
        let sent = send_watched(builder, timeout, &activity).await;
        let is_understood = |response: &Response| !matches!(response.status().as_u16(), 400 | 500..);
        if !sent.as_ref().is_ok_and(is_understood) {
            self.schemes.forget(host_of(request.reference));
        }
        sent.map_err(|source| connection.failed(request.reference, url, source))
    }
}

/// Returns the host of a reference's registry.
fn host_of(reference: &Reference) -> &str {
    match reference.registry() {
        "docker.io" => HUB_HOST,
        other => other,
    }
}
