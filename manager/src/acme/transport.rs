//! The HTTP client for an ACME server. Like the registry client, it uses the daemon's proxy variables.

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use std::time::Duration;
use tower::BoxError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest response is a chain of a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct Transport(reqwest::Client);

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
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
    let (head, body) = http::Response::from(client.execute(request.try_into()?).await?).into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
    Ok(http::Response::from_parts(head, Full::new(body)).into())
}
