//! The answers for a route that cannot serve: during maintenance, without tasks, and with its own error page.

use crate::body::{Content, Refusal};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{Either, Full};
use shoal_core::{
    model::{HttpRoute, Maintenance, ServiceId},
    routing::routes::{ProxyConfig, config_key, maintenance_key},
};
use std::{collections::HashMap, net::IpAddr};

pub(crate) const IN_MAINTENANCE: Refusal = Refusal(
    StatusCode::SERVICE_UNAVAILABLE,
    "the site is down for maintenance",
);
pub(crate) const STOPPED: Refusal = Refusal(StatusCode::SERVICE_UNAVAILABLE, "the service is stopped");

#[derive(Default)]
pub(crate) struct Pages {
    /// Set during the maintenance of the route's stack, with its page.
    maintenance: Option<(Maintenance, Option<Bytes>)>,
    error: Option<Bytes>,
    /// Whether a user has stopped the service or scaled it to zero.
    pub(crate) is_stopped: bool,
}

impl Pages {
    /// `shared` has the pages by their keys, so that each is in memory once.
    pub(crate) fn new(
        config: &ProxyConfig,
        service: &ServiceId,
        route: &HttpRoute,
        shared: &mut HashMap<String, Bytes>,
    ) -> Self {
        let mut page = |key: String| {
            let text = config.credentials.get(&key).filter(|text| !text.0.is_empty())?;
            Some(shared.entry(key).or_insert_with(|| text.0.clone().into()).clone())
        };
        let closed = config
            .closed
            .iter()
            .find(|(_, stack)| stack.services.contains(service));
        Self {
            maintenance: closed.map(|(name, stack)| (stack.maintenance.clone(), page(maintenance_key(name)))),
            error: route
                .options
                .error_page
                .as_ref()
                .and_then(|name| page(config_key(name))),
            is_stopped: config.stopped.contains(service),
        }
    }

    /// Returns the response for a client whom a maintenance keeps out.
    pub(crate) fn maintenance(&self, client: IpAddr) -> Option<Response<Content>> {
        let (maintenance, page) = self.maintenance.as_ref()?;
        if maintenance.allow.iter().any(|subnet| subnet.contains(&client)) {
            return None;
        }
        let mut response = with_page(IN_MAINTENANCE, page.as_ref().or(self.error.as_ref()));
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, maintenance.retry_after.as_secs().into());
        Some(response)
    }

    pub(crate) fn refuse(&self, refusal: Refusal) -> Response<Content> {
        let page = if refusal.0.is_server_error() {
            self.error.as_ref()
        } else {
            None
        };
        with_page(refusal, page)
    }
}

fn with_page(refusal: Refusal, page: Option<&Bytes>) -> Response<Content> {
    let mut response = refusal.into_response();
    if let Some(page) = page {
        *response.body_mut() = Either::Right(Full::new(page.clone()));
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}
