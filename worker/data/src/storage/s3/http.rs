//! The HTTP client for S3. It turns an error response into a [`Refusal`], of which object_store would keep only text.

use futures::{StreamExt as _, future::BoxFuture};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use shoal_core::model::S3Bucket;
use std::{error::Error as StdError, time::Duration};

/// How long a server may leave a connection attempt or a TCP segment unacknowledged.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(12);

/// Limits how much of an error response is read.
const MAX_ERROR_BYTES: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Http(HttpClient);

/// An error response. The rest of its body is dropped, because it may repeat the access key and the signature.
#[derive(Debug, thiserror::Error)]
#[error("status {status}")]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) code: String,
    pub(super) message: String,
    /// The bucket's region, if the server names it.
    pub(super) region: Option<String>,
}

impl Http {
    pub(super) fn new(config: &S3Bucket, is_tls: bool) -> Result<Self, Box<dyn StdError>> {
        // This fails only if the provider is already installed.
        drop(rustls::crypto::ring::default_provider().install_default());
        let roots = reqwest::Certificate::from_pem_bundle(config.ca_certificates.as_bytes())?;
        if roots.is_empty() && !config.ca_certificates.trim().is_empty() {
            return Err("expected CA certificates in PEM, found none".into());
        }
        let builder = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .http1_only()
            .connect_timeout(NETWORK_TIMEOUT)
            .tcp_user_timeout(NETWORK_TIMEOUT)
            .tcp_keepalive(NETWORK_TIMEOUT / 2)
            .tcp_keepalive_interval(NETWORK_TIMEOUT / 4);
        // Plain HTTP must work on a machine that has no root certificates.
        let builder = if is_tls {
            builder.tls_certs_merge(roots)
        } else {
            builder.tls_certs_only([])
        };
        Ok(Self(HttpClient::new(builder.build()?)))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Http {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            match self.0.execute(request).await? {
                response if response.status().is_success() => Ok(response),
                response => Err(HttpError::new(
                    HttpErrorKind::Unknown,
                    Refusal::read(response).await?,
                )),
            }
        })
    }
}

impl Refusal {
    /// Returns whether the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        let codes = [
            "RequestTimeout",
            "IncompleteBody",
            "BadDigest",
            "XAmzContentSHA256Mismatch",
            "OperationAborted",
            "SlowDown",
        ];
        matches!(self.status, 408 | 429 | 499 | 500 | 502..=504 | 508..)
            || codes.contains(&self.code.as_str())
    }

    async fn read(response: HttpResponse) -> Result<Self, HttpError> {
        let (head, body) = response.into_parts();
        let mut chunks = body.bytes_stream();
        let mut body = Vec::new();
        while body.len() < MAX_ERROR_BYTES
            && let Some(chunk) = chunks.next().await
        {
            body.extend_from_slice(&chunk?);
        }
        let body = String::from_utf8_lossy(&body);
        let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let region = head
            .headers
            .get("x-amz-bucket-region")
            .and_then(|value| value.to_str().ok());
        let is_name = |name: &&str| {
            (1..64).contains(&name.len())
                && name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        Ok(Self {
            status: head.status.as_u16(),
            code: element("Code").unwrap_or_default().to_owned(),
            message: element("Message").unwrap_or_default().to_owned(),
            region: region.or(element("Region")).filter(is_name).map(str::to_owned),
        })
    }
}
