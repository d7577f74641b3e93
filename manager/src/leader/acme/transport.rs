//! The HTTP client for an ACME server. Like the registry client, it uses the daemon's proxy variables.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt as _, Full, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use std::time::{Duration, SystemTime};
use tower::BoxError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest response is a chain of a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct Transport(reqwest::Client);

/// A response that is no verdict on an order: the server is busy or broken, or the URL is wrong.
#[derive(Debug, thiserror::Error)]
#[error("the server responded with {status}{detail}")]
pub(super) struct Unavailable {
    pub(super) status: StatusCode,
    detail: String,
    pub(super) retry_after: Option<Duration>,
}

impl Transport {
    /// Creates a client that trusts the system's roots and those in `roots`. Blocks while it reads the former.
    pub(super) fn new(roots: &str) -> Result<Self, BoxError> {
        let builder = crate::http_client::builder(roots)?;
        Ok(Self(builder.https_only(true).timeout(REQUEST_TIMEOUT).build()?))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move { send(&client, request).await.map_err(Error::Other) })
    }
}

async fn send(
    client: &reqwest::Client,
    request: http::Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, BoxError> {
    let (head, body) = request.into_parts();
    let is_post = head.method == Method::POST;
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
    let (mut head, body) = http::Response::from(client.execute(request.try_into()?).await?).into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
    let status = head.status;
    let problem = serde_json::from_slice::<instant_acme::Problem>(&body).ok();
    let is_verdict =
        is_post && problem.is_some() && status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS;
    if !status.is_success() && !is_verdict {
        let detail = problem
            .and_then(|it| it.detail)
            .map(|it| format!(": {it}"))
            .unwrap_or_default();
        return Err(Unavailable {
            status,
            detail,
            retry_after: head.headers.get(RETRY_AFTER).and_then(delay),
        }
        .into());
    }
    if !is_post {
        // The library refuses renewal information without this optional header.
        head.headers
            .entry(RETRY_AFTER)
            .or_insert(super::ADVICE_INTERVAL.as_secs().into());
    }
    Ok(http::Response::from_parts(head, Full::new(body)).into())
}

/// Reads a `Retry-After`: seconds or a date.
fn delay(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?.trim();
    let until = || {
        httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()
    };
    text.parse().ok().map(Duration::from_secs).or_else(until)
}
