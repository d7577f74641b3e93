//! A backup store in an S3 bucket.
//!
//! The endpoint and the keys come from the job alone. No metadata service, proxy or redirect is used.

use super::Storage;
use crate::error::{Error, Result};
use bytes::Bytes;
use futures::StreamExt as _;
use object_store::{
    BackoffConfig, ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    client::{HttpClient, HttpConnector, HttpError},
    path::Path,
};
use shoal_core::model::S3Bucket;
use std::{
    error::Error as StdError,
    iter::successors,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};
use tokio::runtime::Runtime;

/// How long a server may leave a connection attempt or a TCP segment unacknowledged.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(12);

/// A failed request is retried for this long, which lets a server restart during a job.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RETRIES: usize = 20;
const MAX_BACKOFF: Duration = Duration::from_secs(3);

/// The retries of a job's first request. They are few, so that a wrong endpoint is reported quickly.
const FIRST_RETRIES: usize = 2;

/// The limit for a request with its retries. The time to transfer its content at `MIN_BYTES_PER_SECOND` is added.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(50);
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;

/// Limits the text that a message quotes from a server.
const MAX_DETAIL_CHARS: usize = 300;

pub(super) struct Bucket {
    config: S3Bucket,
    runtime: Runtime,
    first_client: AmazonS3,
    client: AmazonS3,
    has_responded: AtomicBool,
}

#[derive(Debug)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

impl Bucket {
    pub(super) fn new(config: &S3Bucket) -> Result<Self> {
        let invalid =
            |detail: &str| Error::Invalid(format!("cannot use the bucket {}: {detail}", config.bucket));
        let url = reqwest::Url::parse(&config.endpoint).ok();
        let url = url.filter(|url| ["http", "https"].contains(&url.scheme()) && url.password().is_none());
        let url =
            url.ok_or_else(|| invalid("expected an http or https URL without a password as its endpoint"))?;
        if config.access_key.is_empty() || config.secret_key.0.is_empty() {
            return Err(invalid("expected an access key and a secret key, found none"));
        }
        let http =
            http_client(config, url.scheme() == "https").map_err(|error| invalid(&root_cause(&*error)))?;
        let client =
            |retries| s3_client(config, &http, retries).map_err(|error| invalid(&root_cause(&error)));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build();
        Ok(Self {
            config: config.clone(),
            runtime: runtime.map_err(|error| invalid(&error.to_string()))?,
            first_client: client(FIRST_RETRIES)?,
            client: client(MAX_RETRIES)?,
            has_responded: AtomicBool::new(false),
        })
    }

    fn client(&self) -> &AmazonS3 {
        if self.has_responded.load(Relaxed) {
            &self.client
        } else {
            &self.first_client
        }
    }

    fn key(&self, path: &str) -> Result<Path> {
        let key = format!("{}/{path}", self.config.prefix);
        Path::parse(&key).map_err(|error| Error::Invalid(format!("invalid path in the bucket: {error}")))
    }

    /// Waits for a request that transfers `bytes`. Returns `None` if the object or the range does not exist.
    fn wait<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let limit = REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        let result = self
            .runtime
            .block_on(async { tokio::time::timeout(limit, request).await });
        let result =
            result.map_err(|_elapsed| self.unreachable(format!("no response in {} s", limit.as_secs())))?;
        self.has_responded.store(true, Relaxed);
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) => self.classify(&error).map_or(Ok(None), Err),
        }
    }

    /// Returns the error for a failed request, or `None` if only the object is missing.
    fn classify(&self, error: &object_store::Error) -> Option<Error> {
        let bucket = self.config.bucket.clone();
        // object_store exposes the status and the body of most responses only as text.
        let text = root_cause(error);
        let code = text
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split_once("</Code>"));
        let code = code.map(|(code, _)| code);
        let has_status = |status: &str| text.contains(&format!("status code: {status}"));
        // The body of a refusal may repeat the access key and the signature.
        let detail = code.or(text.split('<').next()).unwrap_or_default();
        let detail = detail.replace(&self.config.access_key, "***");
        let detail: String = detail.trim().chars().take(MAX_DETAIL_CHARS).collect();
        Some(match code {
            _ if causes(error).any(|cause| cause.is::<HttpError>()) => self.unreachable(detail),
            Some("NoSuchBucket") => self.no_bucket(),
            Some("QuotaExceeded" | "XMinioStorageFull") => Error::BucketFull { bucket, detail },
            _ if has_status("507") => Error::BucketFull { bucket, detail },
            _ if has_status("401") || has_status("403") => Error::KeyRefused { bucket, detail },
            _ if has_status("404") || has_status("416") => return None,
            _ => Error::Request { bucket, detail },
        })
    }

    fn unreachable(&self, detail: String) -> Error {
        let endpoint = self.config.endpoint.clone();
        Error::Unreachable { endpoint, detail }
    }

    fn no_bucket(&self) -> Error {
        Error::NoBucket {
            bucket: self.config.bucket.clone(),
            endpoint: self.config.endpoint.clone(),
        }
    }
}

impl Storage for Bucket {
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>> {
        let mut objects = self.client().list(Some(&self.key(dir)?));
        let mut files = Vec::new();
        loop {
            let next = self.wait(0, async { objects.next().await.transpose() })?;
            let Some(object) = next.ok_or_else(|| self.no_bucket())? else {
                return Ok(files);
            };
            files.push((
                object.location.filename().unwrap_or_default().to_owned(),
                object.size,
            ));
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let key = self.key(path)?;
        if let Some(range) = range {
            let length = range.end - range.start;
            let bytes = self.wait(length, self.client().get_range(&key, range))?;
            return Ok(bytes.filter(|bytes| bytes.len() as u64 == length));
        }
        match self.wait(0, self.client().get(&key))? {
            Some(response) => self.wait(response.meta.size, response.bytes()),
            None => Ok(None),
        }
    }

    fn write(&self, path: &str, content: Vec<Bytes>) -> Result<()> {
        let (key, size) = (
            self.key(path)?,
            content.iter().map(|bytes| bytes.len() as u64).sum(),
        );
        let stored = self.wait(size, self.client().put(&key, content.into_iter().collect()))?;
        stored.map(drop).ok_or_else(|| self.no_bucket())
    }

    fn remove(&self, path: &str) -> Result<()> {
        self.wait(0, self.client().delete(&self.key(path)?)).map(drop)
    }
}

fn http_client(config: &S3Bucket, is_tls: bool) -> Result<reqwest::Client, Box<dyn StdError>> {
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
    Ok(builder.build()?)
}

fn s3_client(
    config: &S3Bucket,
    http: &reqwest::Client,
    max_retries: usize,
) -> object_store::Result<AmazonS3> {
    let region = Some(config.region.as_str()).filter(|region| !region.is_empty());
    AmazonS3Builder::new()
        .with_endpoint(&config.endpoint)
        .with_region(region.unwrap_or("us-east-1"))
        .with_bucket_name(&config.bucket)
        .with_access_key_id(&config.access_key)
        .with_secret_access_key(&config.secret_key.0)
        // Not every S3 service implements the request that deletes many objects.
        .with_disable_bulk_delete(true)
        .with_http_connector(Connector(http.clone()))
        .with_retry(RetryConfig {
            backoff: BackoffConfig {
                max_backoff: MAX_BACKOFF,
                ..BackoffConfig::default()
            },
            max_retries,
            retry_timeout: RETRY_TIMEOUT,
        })
        .build()
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    successors(Some(error), |error| (*error).source())
}

fn root_cause(error: &(dyn StdError + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}
